//! The type in which other engines get a value. It need not read back equal, as that of a cold row must, so it is chosen to be
//! easy to compute with.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, Oid};
use serde_json::{Value, json};

use crate::{
    convert::column_types::{attributes, base_type, column_type, is_composite},
    pg::{catalog, locks, ranges, tuples, types},
};

pub const PRECISION: u8 = 38;
/// The JSON parser accepts 127 levels, and a struct takes three.
const DEPTH_MAX: u32 = 30;
/// `pg_enum`, and its index on the type and the label.
const LABELS: (Oid, Oid) = (pg_sys::EnumRelationId, Oid::from_u32(3503));

#[derive(Debug)]
pub enum Shape {
    /// As in the lake, except that an infinite time is replaced.
    Scalar(ColumnType),
    /// A `numeric` that its type does not limit to an Iceberg decimal, with the scale that its values have needed so far.
    Number {
        scale: u8,
    },
    Money {
        scale: u8,
    },
    Oid,
    List(Box<Shape>),
    /// Each field has the number and the name of its attribute.
    Struct(Vec<(i16, String, Shape)>),
}

impl Shape {
    pub fn of(ty: Oid, typmod: i32, scale: u8) -> Self {
        Self::nested(ty, typmod, scale, 0)
    }

    fn nested(ty: Oid, typmod: i32, scale: u8, depth: u32) -> Self {
        let (ty, typmod) = base_type(ty, typmod);
        let (element, inner) = (types::element(ty), |ty, typmod| Self::nested(ty, typmod, scale, depth + 1));
        let text = Self::Scalar(ColumnType::AsText { type_oid: ty.to_u32() });
        match ty {
            _ if depth > DEPTH_MAX => text,
            pg_sys::MONEYOID => Self::Money { scale: currency_scale() },
            pg_sys::OIDOID => Self::Oid,
            pg_sys::NUMERICOID => {
                ColumnType::from_postgres(ty.to_u32(), typmod).map_or(Self::Number { scale }, Self::Scalar)
            }
            _ if element != pg_sys::InvalidOid => Self::List(Box::new(inner(element, typmod))),
            _ if is_composite(ty) => {
                let fields = attributes(ty).into_iter().map(|it| (it.number, it.name, inner(it.type_oid, it.typmod)));
                let shape = Self::Struct(fields.collect());
                // Iceberg has no empty struct, and finds each field by its path.
                let paths = shape.paths("");
                if paths.len() > 1 && HashSet::<&String>::from_iter(&paths).len() == paths.len() { shape } else { text }
            }
            _ => column_type(ty, typmod).map_or(text, Self::Scalar),
        }
    }

    /// Returns the type in the format of Iceberg's metadata, with new IDs for its fields.
    pub fn iceberg(&self, last_id: &mut i32) -> Value {
        match self {
            Self::Scalar(ColumnType::Vector { .. }) => {
                Self::List(Box::new(Self::Scalar(ColumnType::Float4))).iceberg(last_id)
            }
            Self::Scalar(ty) => ty.iceberg_type().into(),
            Self::Number { scale } | Self::Money { scale } => format!("decimal({PRECISION},{scale})").into(),
            Self::Oid => "long".into(),
            Self::List(element) => {
                *last_id += 1;
                let id = *last_id;
                json!({"type": "list", "element-id": id, "element-required": false, "element": element.iceberg(last_id)})
            }
            Self::Struct(fields) => {
                let fields: Vec<_> = fields.iter().map(|(_, name, shape)| shape.field(name, last_id)).collect();
                json!({"type": "struct", "fields": fields})
            }
        }
    }

    pub fn field(&self, name: &str, last_id: &mut i32) -> Value {
        *last_id += 1;
        let id = *last_id;
        json!({"id": id, "name": name, "required": false, "type": self.iceberg(last_id)})
    }

    /// Returns the full names of a field and of all fields in it, in lower case. Those of a schema must differ.
    pub fn paths(&self, name: &str) -> Vec<String> {
        let mut all = match self {
            Self::Scalar(ColumnType::Vector { .. }) => vec![format!("{name}.element").to_lowercase()],
            Self::List(element) => element.paths(&format!("{name}.element")),
            Self::Struct(fields) => {
                fields.iter().flat_map(|(_, field, shape)| shape.paths(&format!("{name}.{field}"))).collect()
            }
            _ => Vec::new(),
        };
        all.push(name.to_lowercase());
        all
    }

    pub fn has_unlimited_number(&self) -> bool {
        match self {
            Self::Number { .. } => true,
            Self::List(element) => element.has_unlimited_number(),
            Self::Struct(fields) => fields.iter().any(|(_, _, shape)| shape.has_unlimited_number()),
            Self::Scalar(_) | Self::Money { .. } | Self::Oid => false,
        }
    }
}

/// Returns the number of decimal places of `money`, by the rule of its cast to `numeric`.
fn currency_scale() -> u8 {
    // SAFETY: the function returns PostgreSQL's copy of the locale's conventions.
    let digits = unsafe { (*pg_sys::PGLC_localeconv()).frac_digits };
    u8::try_from(i16::from(digits)).ok().filter(|digits| *digits <= 10).unwrap_or(2)
}

/// What decides the meaning of a type's stored values, and can change without any page.
#[derive(Default)]
pub struct Meaning {
    /// The attributes of the composite types, and the currency.
    pub parts: Vec<String>,
    /// Each composite type with the number of each of its attributes.
    pub attributes: BTreeSet<(u32, i16)>,
    /// The label of each enum value.
    pub labels: BTreeMap<u32, String>,
    /// A type whose text changes in ways that nothing records, such as `regclass` and the row type of a table.
    pub unstable: Option<Oid>,
}

impl Meaning {
    /// Keeps the labels and the attributes as they are until the transaction ends.
    pub fn of(ty: Oid) -> Self {
        let mut meaning = Self::default();
        meaning.add(ty);
        meaning
    }

    fn add(&mut self, ty: Oid) {
        let element = types::element(ty);
        match types::kind(ty) {
            pg_sys::TYPTYPE_DOMAIN => self.add(types::base(ty)),
            pg_sys::TYPTYPE_RANGE => self.add(ranges::subtype(ty)),
            pg_sys::TYPTYPE_MULTIRANGE => self.add(ranges::range_type(ty)),
            pg_sys::TYPTYPE_ENUM => {
                locks::type_xact(ty, false);
                let labels = tuples::matching(LABELS, (pg_sys::Anum_pg_enum_enumtypid as i16, ty), None, |row| {
                    let label = row.get(pg_sys::Anum_pg_enum_enumlabel as i16).expect("an enum value has a label");
                    // SAFETY: the column has the type `name`, and its tuple is valid during this closure.
                    let label = catalog::name(unsafe { &*label.cast_mut_ptr() });
                    (row.oid(pg_sys::Anum_pg_enum_oid as i16).to_u32(), label)
                });
                self.labels.extend(labels);
            }
            pg_sys::TYPTYPE_COMPOSITE if is_composite(ty) => {
                locks::type_xact(ty, false);
                for it in attributes(ty) {
                    self.parts.push(format!("{} {}", it.number, it.type_oid.to_u32()));
                    self.attributes.insert((ty.to_u32(), it.number));
                    self.add(it.type_oid);
                }
            }
            pg_sys::TYPTYPE_COMPOSITE => self.unstable = Some(ty),
            _ if element != pg_sys::InvalidOid => self.add(element),
            _ if ty == pg_sys::MONEYOID => self.parts.extend(crate::pg::config::setting(c"lc_monetary")),
            _ if catalog::is_built_in(ty) => {
                let name = catalog::internal_type_name(ty);
                self.unstable = self.unstable.or((name.starts_with("reg") || name == "aclitem").then_some(ty));
            }
            _ => {}
        }
    }
}

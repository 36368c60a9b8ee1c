//! The fields of utility statements and of other raw parse nodes.

use pgrx::pg_sys;

use crate::pg::tree::{
    field::{Field, accessors},
    handle::Tree,
    list::List,
};

accessors! {
    AlterTableCmd {
        subtype: pg_sys::AlterTableType::Type,
        name: Option<String>,
        def: Option<Tree<'a>>,
        behavior: pg_sys::DropBehavior::Type,
        missing_ok: bool,
    }

    AlterTableStmt {
        relation: Tree<'a, pg_sys::RangeVar>,
        cmds: List<'a, pg_sys::AlterTableCmd>,
        objtype: pg_sys::ObjectType::Type,
        missing_ok: bool,
    }

    ColumnDef {
        colname: Option<String>,
        typeName as type_name: Option<Tree<'a, pg_sys::TypeName>>,
        raw_default: Option<Tree<'a>>,
        constraints: List<'a, pg_sys::Constraint>,
    }

    CopyStmt {
        relation: Option<Tree<'a, pg_sys::RangeVar>>,
        query: Option<Tree<'a>>,
        attlist: List<'a, pg_sys::String>,
        is_from: bool,
        is_program: bool,
        filename: Option<String>,
        options: List<'a, pg_sys::DefElem>,
        whereClause as where_clause: Option<Tree<'a>>,
    }

    CreateStmt {
        relation: Tree<'a, pg_sys::RangeVar>,
        tableElts as table_elts: List<'a>,
        inhRelations as inh_relations: List<'a, pg_sys::RangeVar>,
        options: List<'a, pg_sys::DefElem>,
        accessMethod as access_method: Option<String>,
        if_not_exists: bool,
    }

    DefElem {
        defnamespace: Option<String>,
        defname: String,
        arg: Option<Tree<'a>>,
    }

    DropStmt {
        objects: List<'a>,
        removeType as remove_type: pg_sys::ObjectType::Type,
        behavior: pg_sys::DropBehavior::Type,
        missing_ok: bool,
        concurrent: bool,
    }

    RangeVar {
        schemaname: Option<String>,
        relname: String,
        inh: bool,
        relpersistence: u8,
    }

    RawStmt {
        stmt: Tree<'a>,
        stmt_location: i32,
        stmt_len: i32,
    }

    RenameStmt {
        renameType as rename_type: pg_sys::ObjectType::Type,
        relationType as relation_type: pg_sys::ObjectType::Type,
        relation: Option<Tree<'a, pg_sys::RangeVar>>,
        object: Option<Tree<'a>>,
        subname: Option<String>,
        newname: String,
        missing_ok: bool,
    }

    String {
        sval: String,
    }
}

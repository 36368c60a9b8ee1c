//! Prints only some members of a `jsonb` object, for a query that looks at no others. The text is what PostgreSQL prints for an
//! object with just those members, and takes a fraction of the time of the whole document.

use coldfront_core::numeric;
use pgrx::pg_sys::{self, Datum, jbvType};

use crate::pg::io;

const SCALE_MAX: u16 = 38;

pub struct Excerpts {
    /// Each key with its printed form, in the order of `jsonb`.
    keys: Vec<(String, String)>,
    /// A copy of the document, because one with a short header is not aligned.
    words: Vec<u32>,
    text: Vec<u8>,
}

impl Excerpts {
    pub fn new(keys: &[String]) -> Self {
        let mut keys = Vec::from_iter(keys.iter().map(|key| (key.clone(), format!("{}: ", serde_json::json!(key)))));
        keys.sort_by(|(one, _), (other, _)| (one.len(), one).cmp(&(other.len(), other)));
        keys.dedup();
        Self { keys, words: Vec::new(), text: Vec::new() }
    }

    /// Returns `None` if the whole document has to be printed, as anything but an object has.
    ///
    /// # Safety
    /// `datum` points at a `jsonb`.
    pub unsafe fn of(&mut self, datum: Datum) -> Option<&str> {
        // SAFETY: the body of a `jsonb` is a container, and a member that is found in it has the field that its type names.
        unsafe {
            io::with_varlena(datum, |body| {
                self.words.resize(body.len().div_ceil(size_of::<u32>()), 0);
                self.words.as_mut_ptr().cast::<u8>().copy_from_nonoverlapping(body.as_ptr(), body.len());
            });
            (self.words[0] & pg_sys::JB_FOBJECT != 0).then_some(())?;
            let (container, text) = (self.words.as_mut_ptr().cast(), &mut self.text);
            let mut member = pg_sys::JsonbValue::default();
            text.clear();
            text.push(b'{');
            for (key, printed) in &self.keys {
                let (name, length) = (key.as_ptr().cast(), key.len() as i32);
                if pg_sys::getKeyJsonValueFromContainer(container, name, length, &raw mut member).is_null() {
                    continue;
                }
                text.extend_from_slice(if text.len() > 1 { b", " } else { b"" });
                text.extend_from_slice(printed.as_bytes());
                match member.type_ {
                    jbvType::jbvNull => text.extend_from_slice(b"null"),
                    jbvType::jbvBool => text.extend_from_slice(if member.val.boolean { b"true" } else { b"false" }),
                    jbvType::jbvString => {
                        let bytes =
                            std::slice::from_raw_parts(member.val.string.val.cast(), member.val.string.len as usize);
                        serde_json::to_writer(&mut *text, str::from_utf8_unchecked(bytes)).ok()?;
                    }
                    jbvType::jbvNumeric => text.extend(io::with_varlena(member.val.numeric.into(), number)?.bytes()),
                    _ => text.extend(io::container_to_text(member.val.binary.data, member.val.binary.len).bytes()),
                }
            }
            text.push(b'}');
            Some(str::from_utf8_unchecked(text))
        }
    }
}

fn number(body: &[u8]) -> Option<String> {
    let scale = Some(numeric::display_scale(body)).filter(|scale| *scale <= SCALE_MAX)? as u8;
    Some(numeric::to_text(numeric::decode(body, scale).ok()?, scale))
}

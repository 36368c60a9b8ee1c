//! Edits the records of an Avro container file. The header keeps its properties, and other values their encoding, so a
//! manifest of any writer and format version stays as valid as it was.

use crate::manifest::avro::{Decoder, Encoder, Token, put_bytes, put_long};

/// An owned value. Union indexes and array lengths are `Raw`, so they cannot be mistaken for a field's value.
enum Leaf {
    Long(i64),
    Bytes(Vec<u8>),
    Raw(Vec<u8>),
}

impl From<Token<'_>> for Leaf {
    fn from(token: Token<'_>) -> Self {
        match token {
            Token::Long(value) => Self::Long(value),
            Token::Bytes(value) => Self::Bytes(value.to_vec()),
            _ => {
                let mut raw = Vec::new();
                token.encode(&mut raw);
                Self::Raw(raw)
            }
        }
    }
}

/// The values of one record in the order of their encoding, each with the Iceberg field ID of the field that holds it.
pub struct Record(Vec<(i32, Leaf)>);

impl Record {
    pub fn long(&self, field: i32) -> Option<i64> {
        self.0.iter().find_map(|(id, leaf)| match leaf {
            Leaf::Long(value) if *id == field => Some(*value),
            _ => None,
        })
    }

    pub fn text(&self, field: i32) -> Option<String> {
        self.0.iter().find_map(|(id, leaf)| match leaf {
            Leaf::Bytes(value) if *id == field => String::from_utf8(value.clone()).ok(),
            _ => None,
        })
    }

    pub fn set_long(&mut self, field: i32, new: i64) {
        for (id, leaf) in &mut self.0 {
            if let (true, Leaf::Long(value)) = (*id == field, leaf) {
                *value = new;
            }
        }
    }

    pub fn set_text(&mut self, field: i32, new: &str) {
        for (id, leaf) in &mut self.0 {
            if let (true, Leaf::Bytes(value)) = (*id == field, leaf) {
                *value = new.into();
            }
        }
    }

    /// Replaces the value of `key` in the map `field`, if the map has that key.
    pub fn set_map_value(&mut self, field: i32, key: i64, new: &str) {
        let is_key = |(id, leaf): &(i32, Leaf)| *id == field && matches!(leaf, Leaf::Long(found) if *found == key);
        let Some(at) = self.0.iter().position(is_key) else { return };
        let value = self.0[at + 1..].iter_mut().find(|(_, leaf)| !matches!(leaf, Leaf::Raw(_)));
        if let Some((_, Leaf::Bytes(value))) = value {
            *value = new.into();
        }
    }
}

pub struct Container {
    encoder: Encoder,
    pub records: Vec<Record>,
}

impl Container {
    /// Returns `None` if the file is not a valid container.
    pub fn parse(file: &[u8]) -> Option<Self> {
        let decoder = Decoder::new(file)?;
        let records =
            decoder.records(|tokens| Some(Record(tokens.iter().map(|&(id, token)| (id, token.into())).collect())))?;
        Some(Self { encoder: decoder.encoder(), records })
    }

    pub fn encode(&self, url: &str) -> Option<Vec<u8>> {
        self.encoder.file(url, &self.records, |record, out| {
            for (_, leaf) in &record.0 {
                match leaf {
                    Leaf::Long(value) => put_long(out, *value),
                    Leaf::Bytes(value) => put_bytes(out, value),
                    Leaf::Raw(value) => out.extend_from_slice(value),
                }
            }
            Some(())
        })
    }
}

//! Further fields.

//! The errors that clients receive, in the forms of Iceberg's REST specification.

use hyper::StatusCode;
use serde_json::{Value, json};

pub enum Refusal {
    BadRequest(&'static str),
    UnsupportedGrant,
    /// All failed logins look the same, so that they do not show which roles and databases exist.
    NotAuthorized,
    ReadOnly,
    NoCatalog(String),
    /// This and the next error are also those for an object that the role may not see.
    NoNamespace(String),
    NoTable(String, String),
    /// The role may read the table in PostgreSQL, but Iceberg has only some of its rows.
    PartialTable(String),
    NoView,
    Unsupported,
    TooSlow,
    TooLarge {
        max_bytes: usize,
    },
    Unavailable(String),
}

impl Refusal {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::BadRequest(_) | Self::UnsupportedGrant => StatusCode::BAD_REQUEST,
            Self::NotAuthorized => StatusCode::UNAUTHORIZED,
            Self::ReadOnly => StatusCode::FORBIDDEN,
            Self::NoCatalog(_) | Self::NoNamespace(_) | Self::NoTable(..) | Self::PartialTable(_) | Self::NoView => {
                StatusCode::NOT_FOUND
            }
            Self::Unsupported => StatusCode::NOT_ACCEPTABLE,
            Self::TooSlow => StatusCode::REQUEST_TIMEOUT,
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// Returns an `IcebergErrorResponse`.
    pub fn body(&self) -> Value {
        let kind = match self {
            Self::BadRequest(_) | Self::UnsupportedGrant | Self::TooSlow | Self::TooLarge { .. } => {
                "BadRequestException"
            }
            Self::NotAuthorized => "NotAuthorizedException",
            Self::ReadOnly => "ForbiddenException",
            Self::NoCatalog(_) => "NoSuchWarehouseException",
            Self::NoNamespace(_) => "NoSuchNamespaceException",
            Self::NoTable(..) | Self::PartialTable(_) => "NoSuchTableException",
            Self::NoView => "NoSuchViewException",
            Self::Unsupported => "UnsupportedOperationException",
            Self::Unavailable(_) => "ServiceUnavailableException",
        };
        json!({"error": {"message": self.message(), "type": kind, "code": self.status().as_u16()}})
    }

    /// Returns an `OAuthError`, which a request for a token gets instead.
    pub fn oauth_body(&self) -> Value {
        let kind = match self {
            Self::NotAuthorized => "invalid_client",
            Self::UnsupportedGrant => "unsupported_grant_type",
            _ => "invalid_request",
        };
        json!({"error": kind, "error_description": self.message()})
    }

    fn message(&self) -> String {
        match self {
            Self::BadRequest(why) => (*why).to_owned(),
            Self::UnsupportedGrant => "grant_type must be client_credentials".to_owned(),
            Self::NotAuthorized => "authentication failed: send a current token, or the name and the password of a \
                                    role that may connect to this database"
                .to_owned(),
            Self::ReadOnly => "this catalog is read-only: make the change in PostgreSQL".to_owned(),
            Self::NoCatalog(why) | Self::PartialTable(why) | Self::Unavailable(why) => why.clone(),
            Self::NoNamespace(name) => {
                format!("namespace {name} does not exist, or has no table that this role may read")
            }
            Self::NoTable(namespace, name) => {
                format!("table {namespace}.{name} does not exist, or this role may not read all of it")
            }
            Self::NoView => "this catalog has no views".to_owned(),
            Self::Unsupported => "this catalog only lists and loads namespaces and tables".to_owned(),
            Self::TooSlow => "the body of the request did not arrive in time".to_owned(),
            Self::TooLarge { max_bytes } => format!("the body of a request may have at most {max_bytes} bytes"),
        }
    }
}

//! JSON Schemas (2020-12) of the types that are written as texts: what a text of each looks like, for those who make
//! programs from the API's description. The types themselves hold to more than a pattern can say.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::image::{Digest, ImageRef, RegistryHost};
use crate::keys::TlsKeyPin;
use crate::limits::{LABEL_CHARS_MAX, NAME_LENGTH_MAX, SECRET_NAME_LENGTH_MAX};
use crate::mesh::MeshPublicKey;
use crate::names::{
    AllocId, NodeName, PortName, ProjectName, ReceiverName, SpecHash, TokenName, VolumeName, WorkloadName,
};
use crate::node::{LabelName, LabelValue, Roles};
use crate::project_pattern::ProjectPattern;
use crate::secret::{SecretId, SecretName};
use crate::status_codes::StatusCodes;
use crate::time::Timestamp;

/// A DNS label in lower case.
const LABEL: &str = "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$";
/// Labels with a dash between them.
const ALLOC: &str = "^[a-z0-9]([a-z0-9-]*[a-z0-9])?-[a-z0-9]+$";
const SECRET: &str = "^[A-Za-z0-9_][A-Za-z0-9._-]*$";

macro_rules! texts {
    ($($name:ident $doc:literal $schema:tt)*) => {$(
        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                Cow::Borrowed(stringify!($name))
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                let mut schema = json_schema!($schema);
                schema.insert("type".to_owned(), "string".into());
                schema.insert("description".to_owned(), $doc.into());
                schema
            }
        }
    )*};
}

texts! {
    ProjectName "A project's name." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    ProjectPattern "A project's name, or the beginning of names followed by `*`." { "pattern": "^[a-z0-9][a-z0-9-]*[*]?$" }
    WorkloadName "A service or a task within its project." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    NodeName "A node's name." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    PortName "A declared port within its service." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    VolumeName "A volume within its project." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    ReceiverName "Name of a receiver of notifications." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    TokenName "A token's name." { "pattern": LABEL, "maxLength": NAME_LENGTH_MAX }
    AllocId "One placed instance of a service or task: `web-7k2f`." { "pattern": ALLOC }
    SpecHash "The hash of everything that a running container depends on." { "pattern": "^[0-9a-fA-F]{64}$" }
    Digest "The SHA-256 of a blob or manifest." { "pattern": "^sha256:[0-9a-f]{64}$" }
    RegistryHost "A registry's host, with an optional port." { "minLength": 1 }
    ImageRef "An image reference: `registry.example.com:5000/team/web:v1`, or with `@sha256:…`." { "minLength": 1 }
    SecretName "A secret's name in a config." { "pattern": SECRET, "maxLength": SECRET_NAME_LENGTH_MAX }
    SecretId "`NAME` of a shared secret, `PROJECT/NAME` of one project's." {
        "pattern": "^([a-z0-9]([a-z0-9-]*[a-z0-9])?/)?[A-Za-z0-9_][A-Za-z0-9._-]*$"
    }
    Roles "A node's roles in the cluster." { "enum": ["primary", "secondary", "primary,secondary"] }
    LabelName "The name of a node label." { "pattern": "^[A-Za-z0-9._/-]+$", "maxLength": LABEL_CHARS_MAX }
    LabelValue "The value of a node label." { "pattern": "^[A-Za-z0-9._/-]+$", "maxLength": LABEL_CHARS_MAX }
    MeshPublicKey "A node's public key in the mesh, in base64." { "pattern": "^[A-Za-z0-9+/]{43}=$" }
    TlsKeyPin "The SHA-256 of a node's public TLS key, in base64." { "pattern": "^[A-Za-z0-9+/]{43}=$" }
    StatusCodes "HTTP status codes: `200`, or a range such as `200-299`." { "pattern": "^[2-5][0-9]{2}(-[2-5][0-9]{2})?$" }
    Timestamp "A moment, UTC, RFC 3339." { "format": "date-time" }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    fn pattern<T: JsonSchema>() -> String {
        let schema = T::json_schema(&mut SchemaGenerator::default());
        schema.get("pattern").and_then(|pattern| pattern.as_str()).unwrap_or_default().to_owned()
    }

    #[test]
    fn texts_are_schemas_of_their_own_names() {
        fn check<T: JsonSchema + Serialize>(name: &str) {
            assert_eq!(T::schema_name(), name);
            let schema = T::json_schema(&mut SchemaGenerator::default());
            assert_eq!(schema.get("type").and_then(|kind| kind.as_str()), Some("string"), "{name}");
        }
        check::<ProjectName>("ProjectName");
        check::<SecretId>("SecretId");
        check::<Timestamp>("Timestamp");
        assert_eq!(pattern::<ProjectName>(), LABEL);
        assert!(pattern::<Digest>().starts_with("^sha256:"));
    }
}

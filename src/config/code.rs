//! Kinds of complaints, each with the reason why it is one.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident $text:literal $reason:literal)*) => {
        /// Kind of a complaint. The text form is stable: tools may match on it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[schemars(rename = "ComplaintCode")]
        pub enum Code {
            $($(#[$doc])* #[serde(rename = $text)] $name,)*
        }

        impl Code {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// As in JSON and behind the message: `unknown-field`.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the general reason for the complaint, used if the case at hand has no better one.
            pub const fn reason(self) -> &'static str {
                match self { $(Self::$name => $reason,)* }
            }
        }
    };
}

codes! {
    // The text.
    /// Larger than `limits::CONFIG_BYTES_MAX`.
    FileTooLarge "file-too-large" "a config file is limited to 1 MiB"
    /// Bytes that aren't UTF-8.
    NotUtf8 "not-utf-8" "a config file is UTF-8 text"
    /// Nested deeper than `limits::CONFIG_DEPTH_MAX`.
    TooDeep "too-deep" "blocks can be nested at most 16 levels deep"
    /// A character that KDL allows only in escaped form, or not at all.
    ForbiddenCharacter "forbidden-character" "an unquoted string can't contain any of `\\ / ( ) { } [ ] ; \" # =`"
    /// A `"` or `"""` without its end.
    UnclosedString "unclosed-string" "a string needs a closing quote on the same line, unless it starts with `\"\"\"`"
    /// A `/*` without its `*/`.
    UnclosedComment "unclosed-comment" "each `/*` needs a matching `*/`, including those of nested comments"
    /// A `{` without its `}`.
    UnclosedBlock "unclosed-block" "each `{` needs its `}`"
    /// A `}` too many.
    StrayBrace "stray-brace" "no block is open here"
    /// A block after a block, or a field right behind one.
    AfterBlock "after-block" "a block ends its field; the next field begins on a new line or after `;`"
    /// Something else where a field's name should be.
    NoName "no-name" "a line begins with the name of a field"
    /// Two things without a space.
    NoSpace "no-space" "values are separated by spaces"
    /// `field = value`
    EqualsSign "equals-sign" "a field's value follows its name after a space, without `=`"
    /// `key=` and nothing.
    NoPropertyValue "no-property-value" "`=` must be followed by a value"
    /// `\` and a character that it doesn't go with.
    BadEscape "bad-escape" "in a string, `\\` starts an escape sequence: `\\n`, `\\t`, `\\r`, `\\s`, `\\b`, `\\f`, `\\\\`, `\\\"`, `\\u{…}`"
    /// Marked as KDL 1.
    OldVersion "old-version" "config files use KDL 2; each use of KDL 1 syntax is reported separately"
    /// Not a number, though it begins like one.
    BadNumber "bad-number" "an unquoted value that starts with a digit must be a number"
    /// `#` and a word that is no keyword.
    BadKeyword "bad-keyword" "the keywords are `#true`, `#false`, `#null`, `#inf`, `#-inf` and `#nan`"
    /// `true` without `#`, as KDL 1 wrote it.
    BareKeyword "bare-keyword" "keywords start with `#` in KDL 2"
    /// `r"…"`, as KDL 1 wrote it.
    OldRawString "old-raw-string" "raw strings start with `#` instead of `r` in KDL 2"
    /// A `"""` text whose lines don't fit its end.
    BadMultiline "bad-multiline" "a multi-line string starts on the line after `\"\"\"`, and each line must be indented like the closing `\"\"\"`"
    /// A `(` that begins no type.
    BadAnnotation "bad-annotation" "`(` begins a type annotation, which is one word and `)`"
    /// `/-` with nothing after it.
    DanglingSlashdash "dangling-slashdash" "`/-` comments out the field, value or block that follows it"
    /// `\` that doesn't end its line.
    BadContinuation "bad-continuation" "outside a string, `\\` continues a line, and only a comment may follow it"

    // The grammar.
    /// A field that doesn't exist there.
    UnknownField "unknown-field" "unknown fields are rejected so that a typo isn't silently ignored"
    /// A field given twice.
    DuplicateField "duplicate-field" "the field may appear only once"
    /// A required field that isn't there.
    MissingField "missing-field" "the field is required"
    /// A field without its value.
    MissingValue "missing-value" "the field requires a value"
    /// More values than the field takes.
    ExtraValue "extra-value" "the field doesn't accept this many values"
    /// Text for a number and the like.
    WrongType "wrong-type" "values aren't converted between types"
    /// A `{ … }` where none belongs.
    UnexpectedBlock "unexpected-block" "this field has no nested fields"
    /// A `key=value` where none belongs.
    UnexpectedProperty "unexpected-property" "only fields such as `health`, `route` and `volume` have properties"
    TypeAnnotation "type-annotation" "Mill's grammar has no type annotations"
    /// Two `project` lines.
    SeveralProjects "several-projects" "one file describes one project"
    /// Neither `project` nor a usable directory name.
    NoProjectName "no-project-name" "a project needs a name, and none can be derived from the file's directory"
    /// No service and no task.
    NothingToRun "nothing-to-run" "deploying this would stop everything that the project runs"

    // Values.
    /// Not a name.
    BadName "bad-name" "names become host names"
    /// Not an image.
    BadImage "bad-image" "the image reference is malformed"
    /// Not a duration.
    BadDuration "bad-duration" "a duration is a number with its unit"
    /// Not a size.
    BadSize "bad-size" "a size is an integer with a unit"
    /// A number or duration too small or too large.
    OutOfRange "out-of-range" "the value is outside the supported range"
    /// None of the words that a field takes.
    BadChoice "bad-choice" "the field accepts only a fixed set of values"
    /// Not an absolute path.
    BadPath "bad-path" "a path in a container is absolute and has no `..`"
    /// Not a host name.
    BadHost "bad-host" "a route matches the host name of a request"
    /// Not an address or a path.
    BadRedirect "bad-redirect" "a redirect target is a path, or a URL that starts with `https://` or `http://`"
    /// Not a network.
    BadNetwork "bad-network" "a network is an IP address or a CIDR range"
    /// Not a number of requests within a time.
    BadRate "bad-rate" "a rate is a number of requests, `/`, and a period between one second and one day"
    /// Not a header that a rule may set.
    BadHeader "bad-header" "a header has a name of letters, digits and `-`, and a value of one line"
    /// Not a status of HTTP.
    BadStatus "bad-status" "the HTTP status code must be between 200 and 599"
    /// Not a capability of Linux.
    BadCapability "bad-capability" "Linux has no such capability"
    /// Not a signal.
    BadSignal "bad-signal" "Linux has no such signal"
    /// Not a device.
    BadDevice "bad-device" "devices are files below `/dev`"
    /// A file without content, or one that can't be sent.
    BadFile "bad-file" "a `file` has inline content, or is uploaded from a local file or directory"
    /// Not a user.
    BadUser "bad-user" "a user is a name or UID, optionally followed by `:` and a group"
    /// Not the name of a variable.
    BadVariable "bad-variable" "the name of an environment variable isn't empty and has no `=`"
    /// Not a label of nodes.
    BadLabel "bad-label" "labels of nodes are letters, digits, `.`, `_`, `-` and `/`"
    /// Not an NFS export.
    BadExport "bad-export" "an NFS volume is named by its server and the directory that the server exports"
    /// Not the name of a secret.
    BadSecretName "bad-secret-name" "a secret name has at most 128 letters, digits, `.`, `_` and `-`"
    /// Not permission bits.
    BadMode "bad-mode" "a mode is three or four octal digits that allow reading, as `chmod` takes them"
    /// Not a cron expression.
    BadSchedule "bad-schedule" "a schedule has five parts: minute, hour, day of the month, month, day of the week"
    /// `${…}` that means nothing.
    BadReference "bad-reference" "`${` starts a reference, which Mill expands when the container starts"
    /// `${…}` where none is filled in.
    ReferenceHere "reference-here" "references are expanded only in `env`, `command`, `entrypoint` and `health`"
    /// Shell syntax where no shell is.
    ShellSyntax "shell-syntax" "the check is run directly, without a shell"
    /// A text without a character.
    EmptyText "empty-text" "the string must not be empty"
    /// NUL in a text.
    NulCharacter "nul-character" "the kernel ends every argument, variable and path at a NUL"

    // Rules.
    /// Two workloads of one name.
    DuplicateName "duplicate-name" "services and tasks of a project share one set of names"
    /// Two ports of one number or name.
    DuplicatePort "duplicate-port" "port numbers and port names must be unique within a service"
    /// One variable set twice.
    DuplicateVariable "duplicate-variable" "a variable has one value"
    /// One volume mounted twice.
    DuplicateVolume "duplicate-volume" "a volume is mounted once in a container"
    /// Two mounts on one path.
    DuplicatePath "duplicate-path" "the second mount would hide the first"
    /// One value listed twice.
    DuplicateValue "duplicate-value" "a repeated value has no effect, and may be a typo"
    /// `depends-on` something that isn't there.
    UnknownDependency "unknown-dependency" "a service can only wait for a service or task of the same file"
    /// Services that wait for each other.
    DependencyCycle "dependency-cycle" "services that wait for each other never start"
    /// `${secret(X)}` or `secret "X"` without an X.
    UnknownSecret "unknown-secret" "a container can't start without its secrets"
    /// `${service.X…}` without an X.
    UnknownService "unknown-service" "the reference must name an existing service"
    /// A port that isn't declared.
    UnknownPort "unknown-port" "it must be one of the ports that the service declares"
    /// Something that needs a port in a service without one.
    NoPort "no-port" "there is no port to reach the service at"
    /// TCP asked of a UDP port.
    NotTcp "not-tcp" "this feature requires a TCP port"
    /// A persistent volume that several replicas would share.
    VolumeReplicas "volume-replicas" "a persistent volume is on one node, and only one container can mount it unless it is shared"
    /// A persistent volume in two workloads.
    VolumeShared "volume-shared" "several workloads can mount a persistent volume only if all of them set `shared`"
    /// A volume of two kinds, or of two sizes.
    VolumeKind "volume-kind" "a volume is persistent, ephemeral (`ephemeral=#true`) or on an NFS server (`nfs`)"
    /// A persistent volume and start-first.
    VolumeStartFirst "volume-start-first" "a persistent volume has one writer at a time, so the old replica must stop before the new one starts"
    /// Canaries that can't run, or a promotion without any.
    BadCanary "bad-canary" "a canary is an additional replica of the new version that serves beside the old ones"
    /// A health check of no kind, or of two.
    HealthKind "health-kind" "a health check has exactly one type: `path` (HTTP), `tcp=#true`, `exec`, `grpc=#true` or `image=#true`"
    /// A health path without `/`.
    HealthPath "health-path" "the path is sent as it is, and a request's path begins with `/`"
    /// A `place` of no kind, or of two.
    PlaceKind "place-kind" "a placement rule has exactly one field, or `label` with `is` or `is-not`"
    /// Two routes for the same requests.
    RouteClash "route-clash" "a request can go to one service only"
    /// Rules of a route that don't go together.
    RuleClash "rule-clash" "the option conflicts with the route's other options"
    /// A published port that is taken.
    ListenClash "listen-clash" "only one program can listen on a node's port"
    /// A route on a host of another project.
    SharedHost "shared-host" "browsers treat a host as one site, so every path can receive the cookies and passwords of the others"
    /// One capability added and dropped.
    CapabilityClash "capability-clash" "a capability is either added or dropped"
    /// More than a limit allows.
    TooMany "too-many" "the config exceeds one of Mill's limits"
    /// More than any node has.
    TooLarge "too-large" "the request exceeds the capacity of every node"
    /// An image whose registry has none of that name, or can't be asked.
    NoDigest "no-digest" "every replica runs the same digest, and the registry didn't return one"
    /// A `mount` that no node which may run its container allows.
    ClosedMount "closed-mount" "the container needs a node that matches its placement rules and allows its mounts"
    /// `health image=#true`, and an image without a `HEALTHCHECK` or one that can't be read.
    NoHealthCheck "no-health-check" "the image has no usable `HEALTHCHECK`"
    /// Earlier versions read a field that they didn't serve.
    NotServed "not-served" "the node runs an earlier version of Mill, which parses this field but doesn't implement it"

    // Warnings.
    /// The project's name was made from the directory's.
    ProjectRenamed "project-renamed" "the directory's name isn't a valid project name"
    /// A `place` by a label that no node has.
    UnknownLabel "unknown-label" "replicas wait until a node has the label"
    /// The address of a service whose `allow` keeps the reader out.
    NotAllowed "not-allowed" "the target service's `allow` rules will refuse the connections"
    /// An update that stops all replicas at once.
    AllAtOnce "all-at-once" "with stop-first, the service is unavailable until the first new replica is healthy"
    /// `${secret(X)}` in a command.
    SecretOnCommandLine "secret-on-command-line" "every user on the node can read the arguments of a process"
    /// One word with spaces as a command.
    OneWord "one-word" "each argument is a separate string; this would run a program whose name contains spaces"

    // Compose files.
    /// A Compose file isn't YAML.
    BadYaml "bad-yaml" "a Compose file is YAML"
    /// A file that a Compose file names, and that can't be read.
    UnreadableFile "unreadable-file" "the project needs this file"
    /// A line of a file of variables that sets none.
    BadEnvFile "bad-env-file" "each line is `NAME=VALUE`, a comment, or empty"
    /// `${` without a variable.
    BadSubstitution "bad-substitution" "a variable is written `$NAME`, `${NAME}` or `${NAME:-default}`"
    /// A variable without a value.
    UnsetVariable "unset-variable" "values come from the shell's environment and from `.env`"
    /// A value that its key can't have.
    BadValue "bad-value" "the Compose specification doesn't allow this value"
    /// A service, volume, network, secret or config that no file defines.
    UndefinedName "undefined-name" "the name must be defined in one of the project's files"
    /// Files or services that include or extend each other.
    ComposeCycle "compose-cycle" "`include` and `extends` can't form a cycle"
    /// A key that Mill can't honour.
    ComposeUnsupported "compose-unsupported" "the service wouldn't run as the file says"
    /// A key that has another effect than in Docker.
    ComposeDiffers "compose-differs" "Mill behaves differently from Docker here"
}

impl Code {
    /// Returns true if the complaint is about something missing. In a file that couldn't be read completely, such a
    /// complaint may be wrong and is left out.
    pub(crate) const fn is_about_absence(self) -> bool {
        matches!(
            self,
            Self::MissingField
                | Self::MissingValue
                | Self::NoProjectName
                | Self::NothingToRun
                | Self::UnknownDependency
                | Self::UnknownService
                | Self::UnknownPort
                | Self::NoPort
                | Self::VolumeKind
                | Self::HealthKind
                | Self::PlaceKind
        )
    }

    /// Returns true if the code means that the text isn't valid KDL.
    pub(crate) fn is_syntax(self) -> bool {
        self <= Self::BadContinuation
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

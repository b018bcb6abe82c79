//! Lists the options of a container. One row gives an option's documentation, its reader, its printer and its line in a
//! plan.

use std::collections::BTreeMap;

use mill_model::ContainerOptions;

use crate::check::lists::without_duplicates;
use crate::print;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed};
use crate::read::values::{self, Read};
use crate::read::{self, Fields};
use crate::reference::{self, FLAG, Field, SIZE, TEXT, field};
use crate::span::Spanned;
use crate::value::{capability, device, path, user};

pub(crate) const OPTIONS: &[OptionRow] = &[
    OptionRow {
        field: field("user", TEXT, "Who runs it: a name or number, with `:` and a group if need be.", "user \"app:app\"")
        .default("the image's"),
        read: |reader, options| options.user = reader.one(user::read),
        value: |options| Value::Text(options.user.clone()),
    },
    OptionRow {
        field: field("workdir", "a path", "Where it starts.", "workdir \"/srv\"").default("the image's"),
        read: |reader, options| options.workdir = reader.one(|field, out| Ok(path::read(values::text(field, out)?, out)?.value)),
        value: |options| Value::Text(options.workdir.clone()),
    },
    OptionRow {
        field: field("read-only-root", FLAG, "Whether its root file system can't be written.", "read-only-root #true")
        .default("`#false`"),
        read: |reader, options| options.read_only_root = reader.flag() == Some(true),
        value: |options| Value::Flag(options.read_only_root),
    },
    OptionRow {
        field: field("no-new-privileges", FLAG, "Whether its programs can't gain privileges by executing others. `sudo` and `su` need `#false`.", "no-new-privileges #false")
        .default("`#true`"),
        read: |reader, options| options.new_privileges = reader.flag() == Some(false),
        value: |options| Value::Flag(!options.new_privileges),
    },
    OptionRow {
        field: field("cap-add", "names of capabilities", "Capabilities beyond the defaults (Docker's less NET_RAW). An admin has to deploy them first, or each node allow them: `allow-capabilities`.", "cap-add \"NET_ADMIN\"")
        .repeats(),
        read: |reader, options| options.cap_add = reader.list(|text, out| capability::read(&text, false, out)),
        value: |options| Value::Texts(options.cap_add.clone()),
    },
    OptionRow {
        field: field("cap-drop", "names of capabilities", "Capabilities taken away; `ALL` takes all.", "cap-drop \"ALL\"").repeats(),
        read: |reader, options| options.cap_drop = reader.list(|text, out| capability::read(&text, true, out)),
        value: |options| Value::Texts(options.cap_drop.clone()),
    },
    OptionRow {
        field: field("devices", "paths", "Devices of the node that it may use. An admin has to deploy them first, or each node allow them: `allow-devices`.", "devices \"/dev/fuse\"").repeats(),
        read: |reader, options| options.devices = reader.list(device::read),
        value: |options| Value::Texts(options.devices.clone()),
    },
    OptionRow::reserved("file", "Config files.", "file \"/etc/app.conf\" \"text\""),
    OptionRow::reserved("mount", "Paths of the node.", "mount \"/srv/data\" path=\"/data\""),
    OptionRow {
        field: field("shm-size", SIZE, "Size of `/dev/shm`. What is stored there counts towards its `memory`.", "shm-size \"256M\"").default("64M"),
        read: |reader, options| options.shm_size = reader.one(|field, out| Ok(values::size(field, 1, out)?.value)),
        value: |options| Value::Text(options.shm_size.map(|size| size.to_string())),
    },
    OptionRow::reserved("ulimits", "Limits of its processes.", "ulimits nofile=65536"),
    OptionRow::reserved("hostname", "What it takes for its host's name.", "hostname \"web\""),
    OptionRow::reserved("extra-hosts", "Names beyond DNS.", "extra-hosts { db \"10.0.0.9\" }"),
    OptionRow::reserved("metadata", "Whether it may ask the cloud's metadata address.", "metadata #true"),
];

pub(crate) struct OptionRow {
    pub(crate) field: Field,
    read: fn(&mut Reader<'_>, &mut ContainerOptions),
    value: fn(&ContainerOptions) -> Value,
}

impl OptionRow {
    const fn reserved(name: &'static str, doc: &'static str, example: &'static str) -> Self {
        Self { field: reference::reserved(name, doc, example), read: |_, _| (), value: |_| Value::Text(None) }
    }
}

#[derive(PartialEq)]
enum Value {
    Flag(bool),
    Text(Option<String>),
    Texts(Vec<String>),
}

/// The items of each option that is a list, with their places in the file.
pub(crate) type Lists = BTreeMap<&'static str, Vec<Spanned<String>>>;

/// Reads the option of one row.
struct Reader<'a> {
    name: &'static str,
    fields: &'a Fields<'a>,
    lists: Lists,
    out: &'a mut DiagnosticSink,
}

impl Reader<'_> {
    fn one<T>(
        &mut self,
        read: fn(&read::Field<'_>, &mut DiagnosticSink) -> Result<T, ErrorGuaranteed>,
    ) -> Option<T> {
        read(self.fields.one(self.name)?, self.out).ok()
    }

    fn flag(&mut self) -> Option<bool> {
        self.one(values::flag).map(|flag| flag.value)
    }

    fn list(&mut self, read: fn(Spanned<String>, &mut DiagnosticSink) -> Read<String>) -> Vec<String> {
        let written: Vec<_> =
            self.fields.all(self.name).flat_map(|field| values::texts(field, self.out)).collect();
        let items = written.into_iter().filter_map(|text| read(text, self.out).ok()).collect();
        let items = without_duplicates(self.name, items, self.out);
        self.lists.entry(self.name).or_insert(items).iter().map(|item| item.value.clone()).collect()
    }
}

pub(crate) fn read(fields: &Fields<'_>, out: &mut DiagnosticSink) -> (ContainerOptions, Lists) {
    let (mut options, mut reader) =
        (ContainerOptions::default(), Reader { name: "", fields, lists: Lists::new(), out });
    for row in OPTIONS {
        reader.name = row.field.name;
        (row.read)(&mut reader, &mut options);
    }
    (options, reader.lists)
}

/// Returns the name and the KDL value of each option that isn't as by default.
pub(crate) fn lines(options: &ContainerOptions) -> impl Iterator<Item = (&'static str, String)> {
    let changed =
        OPTIONS.iter().filter(|row| (row.value)(options) != (row.value)(&ContainerOptions::default()));
    changed.filter_map(|row| match (row.value)(options) {
        Value::Flag(flag) => Some((row.field.name, format!("#{flag}"))),
        Value::Text(text) => Some((row.field.name, print::text(&text?))),
        Value::Texts(texts) => Some((row.field.name, print::texts(&texts))),
    })
}

/// Returns the name and the value of each option that has one, as a plan shows them.
pub fn describe_options(options: &ContainerOptions) -> impl Iterator<Item = (&'static str, String)> {
    OPTIONS.iter().filter_map(|row| match (row.value)(options) {
        Value::Flag(flag) => Some((row.field.name, flag.to_string())),
        Value::Text(text) => Some((row.field.name, text?)),
        Value::Texts(texts) => (!texts.is_empty()).then(|| (row.field.name, texts.join(" "))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reference::Availability;

    #[test]
    fn example_of_each_option_is_printed_as_it_was_read() {
        for row in OPTIONS.iter().filter(|row| row.field.served == Availability::Now) {
            let text = format!("service \"web\" {{ image \"x\"; {} }}", row.field.example);
            let spec = crate::parse_bytes("mill.kdl", text.as_bytes(), Some("shop")).unwrap().spec;
            let printed =
                lines(&spec.services[0].container.options).map(|(name, value)| format!("{name} {value}"));
            assert_eq!(printed.collect::<Vec<_>>(), [row.field.example]);
        }
    }
}

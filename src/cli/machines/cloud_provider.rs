//! Sets the provider of cloud volumes, for `mill provider` and `mill init`.

use std::fmt::Write as _;
use std::path::Path;

use mill_api::provider::{Provider, ProviderRequest};
use mill_api::secrets::Value;
use mill_model::SecretBox;
use mill_model::cloud::ProviderName;

use crate::error::CliError;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Align, Table, Terminal, Ui};

pub(crate) fn token(ui: &mut Ui<'_>, file: Option<&Path>, option: &str) -> Result<String, CliError> {
    SecretSource { what: "provider's token", file, option, variable: "MILL_PROVIDER_TOKEN" }.get(ui)
}

pub(crate) fn request(name: ProviderName, token: String, endpoint: Option<String>) -> ProviderRequest {
    ProviderRequest { name, token: Value::new(SecretBox::new(token.into_bytes())), endpoint }
}

pub(crate) fn render(provider: &Provider, terminal: &Terminal) -> String {
    let mut table = Table::new(["NODE", "SERVER", "REGION"].map(|head| (head, Align::Left)));
    for node in &provider.nodes {
        let server = node.server.map_or_else(|| "-".to_owned(), |id| id.to_string());
        table.row().cell(node.node.to_string()).cell(server).cell(node.region.as_deref().unwrap_or("-"));
    }
    let at = provider.endpoint.as_ref().map(|url| format!(" at {url}")).unwrap_or_default();
    let mut text = format!("Provider: {}{at}\n\n{}", provider.name, table.render(terminal));
    if let Some(node) = provider.nodes.iter().find(|node| node.server.is_none()).map(|it| &it.node) {
        let _ = writeln!(
            text,
            "\nNo server has the address of {node}, so it gets no cloud volumes. `mill node label {node} server=ID` names one."
        );
    }
    if !provider.other_volumes.is_empty() {
        let _ =
            writeln!(text, "\nVolumes of other or earlier clusters: {}", provider.other_volumes.join(", "));
    }
    provider
        .trouble
        .iter()
        .fold(text, |text, trouble| format!("{text}\nIts volumes can't be listed: {trouble}\n"))
}

//! Implements the `mill cert` command.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::certs::{Certificate, Owner, RotateCa, RotatedCa};
use mill_api::routes::{
    AddCertificate, DnsAccount, ExternalAccount, HostCertificate, HostRoute, OwnCertificate, SetIssuer,
};
use mill_model::issuer::DnsProvider;
use mill_model::{Issuer, Timestamp};
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::connection::text_file::read_text;
use crate::error::CliError;
use crate::ui::render::routes::or_none;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Align, Colour, Table, Terminal, Ui, ahead};

/// Manage TLS certificates and the cluster CA
#[derive(Debug, Args)]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Debug, Subcommand)]
enum CertCommand {
    /// List certificates and their expiry dates
    ///
    /// Mill renews certificates automatically, except those added with `mill cert add`. `--json` prints only the node's
    /// certificates; use `mill routes --json` for those of ingress hosts.
    #[command(alias = "ls")]
    List(ListArgs),
    /// Add a custom TLS certificate
    ///
    /// Mill serves the certificate for the hosts that it covers, and requests no ACME certificates for them. Mill warns
    /// 30 days before it expires. To renew it, run this command with the new certificate.
    Add(AddArgs),
    /// Remove a host's custom certificate and use ACME again
    #[command(alias = "rm", alias = "delete")]
    Remove(RemoveArgs),
    /// Show or change the ACME server that issues TLS certificates
    ///
    /// The default is Let's Encrypt. By deploying a route, you accept the server's terms of service. Changing the
    /// server reissues all certificates; the current ones are served until then. Setting a server, even the same one,
    /// retries failed orders immediately. Omitted options are reset.
    Issuer(IssuerArgs),
    /// Rotate the cluster CA
    ///
    /// Each token contains the fingerprint of the CA under which it was created. Existing tokens work as long as the
    /// previous CA is trusted (see `--keep`). To update a saved token, run `mill login` with the same token. In CI
    /// settings, replace the part after the token's last `_` with the new fingerprint.
    RotateCa(RotateCaArgs),
}

#[derive(Debug, Args)]
struct AddArgs {
    /// PEM file with the certificate chain
    #[arg(value_name = "FILE")]
    chain: PathBuf,

    /// PEM file with the private key (default: the certificate file)
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// The host or wildcard, as `mill cert list` shows it
    host: String,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct RotateCaArgs {
    /// How long to keep trusting previous CAs. Use `0s` if a CA key may be compromised
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = humantime::parse_duration)]
    keep: std::time::Duration,

    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct IssuerArgs {
    /// ACME directory URL, or `letsencrypt`. Omit to show the current issuer
    directory: Option<String>,

    /// PEM file with the CAs that verify the ACME server (default: the CAs that the nodes trust)
    #[arg(long, value_name = "FILE", requires = "directory")]
    ca: Option<PathBuf>,

    /// Contact email address for the ACME account
    #[arg(long, value_name = "ADDRESS", requires = "directory")]
    contact: Option<String>,

    /// Key ID for external account binding (EAB), required by ZeroSSL and Google. Prompts for the key
    #[arg(long, value_name = "ID", requires = "directory")]
    eab_key_id: Option<String>,

    /// Read the EAB key from a file; `-` reads stdin [env: MILL_EAB_KEY]
    #[arg(long, value_name = "FILE", requires = "eab_key_id")]
    eab_key_file: Option<PathBuf>,

    /// Program that sets DNS records for wildcard certificates (DNS-01). Must exist on every primary node
    ///
    /// The leader runs `PATH present NAME VALUE` and `PATH cleanup NAME VALUE` as root. `present` must wait until all
    /// name servers of the domain serve the TXT record, and exit within five minutes.
    #[arg(long, value_name = "PATH", requires = "directory")]
    dns_hook: Option<String>,
    /// DNS provider for wildcard certificates: `cloudflare`, or `rfc2136://HOST:PORT`. Prompts for its key
    #[arg(long, value_name = "PROVIDER", requires = "directory", conflicts_with = "dns_hook")]
    dns_provider: Option<DnsProvider>,
    /// Read the provider's API token or TSIG key from a file; `-` reads stdin [env: MILL_DNS_KEY]
    #[arg(long, value_name = "FILE", requires = "dns_provider")]
    dns_key_file: Option<PathBuf>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    reach: ConnectionArgs,
}

impl CertArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            CertCommand::List(args) => &args.reach,
            CertCommand::Add(args) => &args.reach,
            CertCommand::Remove(args) => &args.reach,
            CertCommand::Issuer(args) => &args.reach,
            CertCommand::RotateCa(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &CertArgs) -> Result<(), CliError> {
    match &args.command {
        CertCommand::List(_) => {
            let own = api.certificates().await?;
            let (routes, added) = match ui.json {
                true => (vec![], vec![]),
                false => (or_none(api.routes().await)?, or_none(api.own_certificates().await)?),
            };
            ui.answer(&own, |own, terminal| {
                let added = if added.is_empty() {
                    String::new()
                } else {
                    format!("\n{}", list_added(&added, terminal))
                };
                list(own, terminal) + &hosts(&routes, terminal) + &added
            })
        }
        CertCommand::Add(args) => {
            let (chain, key) = (read_pem(&args.chain)?, read_pem(args.key.as_ref().unwrap_or(&args.chain))?);
            let added = api.add_certificate(&AddCertificate { chain, key }).await?;
            ui.answer(&added, |added, terminal| list_added(added, terminal))
        }
        CertCommand::Remove(args) => {
            api.remove_certificate(&args.host).await?;
            ui.answer(&json!({ "removed": args.host }), |_, _| {
                format!("removed the custom certificate of {}\n", args.host)
            })
        }
        CertCommand::Issuer(args) => issuer(ui, api, args).await,
        CertCommand::RotateCa(args) => rotate(ui, api, args).await,
    }
}

async fn issuer(ui: &mut Ui<'_>, api: &Api, args: &IssuerArgs) -> Result<(), CliError> {
    let issuer = match &args.directory {
        None => api.issuer().await?,
        Some(directory) => {
            let directory = match directory.as_str() {
                "letsencrypt" => Issuer::LETS_ENCRYPT.to_owned(),
                other => other.to_owned(),
            };
            let ca = args.ca.as_deref().map(read_pem).transpose()?;
            let source = SecretSource {
                what: "key of the external account",
                file: args.eab_key_file.as_deref(),
                option: "--eab-key-file",
                variable: "MILL_EAB_KEY",
            };
            let account = args
                .eab_key_id
                .clone()
                .map(|key_id| source.get(ui).map(|key| ExternalAccount { key_id, key }));
            let (contact, dns_hook) = (args.contact.clone(), args.dns_hook.clone());
            api.set_issuer(&SetIssuer {
                directory,
                ca,
                contact,
                external_account: account.transpose()?,
                dns_hook,
                dns_account: dns_account(ui, args)?,
            })
            .await?
        }
    };
    ui.answer(&issuer, |issuer, _| {
        let contact = issuer.contact.as_deref().unwrap_or("-");
        let ca = if issuer.ca.is_some() { "your own" } else { "the nodes' trusted CAs" };
        let provider = issuer.dns_provider.as_ref().map(ToString::to_string);
        let more = [
            ("DNS:      ", &provider),
            ("Account:  ", &issuer.external_account),
            ("DNS hook: ", &issuer.dns_hook),
        ];
        let more: String =
            more.iter().filter_map(|(name, value)| Some(format!("{name} {}\n", value.as_ref()?))).collect();
        format!("Directory: {}\nCAs:       {ca}\nContact:   {contact}\n{more}", issuer.directory)
    })
}

fn dns_account(ui: &mut Ui<'_>, args: &IssuerArgs) -> Result<Option<DnsAccount>, CliError> {
    let Some(provider) = args.dns_provider.clone() else { return Ok(None) };
    let source = SecretSource {
        what: "key of the DNS provider",
        file: args.dns_key_file.as_deref(),
        option: "--dns-key-file",
        variable: "MILL_DNS_KEY",
    };
    Ok(Some(DnsAccount { provider, key: source.get(ui)? }))
}

fn read_pem(path: &Path) -> Result<String, CliError> {
    read_text(path).map_err(|error| {
        CliError::usage(format!("{} can't be read", path.display()))
            .source(&error)
            .hint("check that the file is readable and in PEM format; `openssl` converts DER and PKCS #12")
    })
}

async fn rotate(ui: &mut Ui<'_>, api: &Api, args: &RotateCaArgs) -> Result<(), CliError> {
    let keep = humantime::format_duration(args.keep);
    ui.confirm(&format!("Rotate the cluster CA, and keep trusting the old one for {keep}?"), args.yes)?;
    let keep_ms = Some(u64::try_from(args.keep.as_millis()).unwrap_or(u64::MAX));
    let rotated = api.rotate_ca(&RotateCa { keep_ms }).await?;
    ui.answer(&rotated, |rotated, _| {
        let RotatedCa { fingerprint, previous_until } = rotated;
        format!("CA:     sha256 {fingerprint}\nBefore: trusted until {previous_until}\n")
    })
}

fn list(all: &[Certificate], terminal: &Terminal) -> String {
    let heads = ["OF", "ENDS", "RENEWED", "SHA-256"].map(|head| (head, Align::Left));
    let mut table = Table::new(heads);
    let until = |at: Timestamp| ahead(at, terminal.now);
    for certificate in all {
        let row = table.row().cell(match certificate.of {
            Owner::Ca => "cluster CA",
            Owner::Node => "node",
        });
        match certificate.until <= terminal.now {
            true => row.painted(Colour::Red, format!("ended {}", certificate.until)),
            false => row.cell(until(certificate.until)),
        };
        row.cell(certificate.renewed_at.map(until).unwrap_or_default()).cell(&certificate.fingerprint);
    }
    table.render(terminal)
}

fn list_added(all: &[OwnCertificate], terminal: &Terminal) -> String {
    let mut table = Table::new(["YOUR OWN FOR", "ENDS", "SHOWN"].map(|head| (head, Align::Left)));
    for own in all {
        let row = table.row().cell(&own.host);
        match own.until <= terminal.now {
            true => row.painted(Colour::Red, format!("ended {}", own.until)),
            false => row.cell(ahead(own.until, terminal.now)),
        };
        row.cell(if own.is_used { "yes" } else { "once a route has the host" });
    }
    table.render(terminal)
}

/// The certificates of hosts, below those of the node.
fn hosts(routes: &[HostRoute], terminal: &Terminal) -> String {
    if routes.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["HOST", "ENDS", "RENEWED", "LAST ORDER"].map(|head| (head, Align::Left)));
    let mut hosts: Vec<(&str, &HostCertificate)> =
        routes.iter().map(|route| (route.host.as_str(), &route.certificate)).collect();
    hosts.dedup();
    for (host, certificate) in hosts {
        let at = |at: Option<Timestamp>| at.map_or("-".to_owned(), |at| ahead(at, terminal.now));
        let row = table.row().cell(host).cell(at(certificate.until)).cell(at(certificate.renewed_at));
        match (&certificate.exemption, &certificate.failure) {
            (Some(exemption), _) => row.cell(format!("none: {exemption}")),
            (None, Some(failure)) => {
                let again = ahead(failure.retry_at, terminal.now);
                row.painted(Colour::Red, format!("failed: {}; next attempt {again}", failure.reason))
            }
            (None, None) if certificate.until.is_none() => row.cell("under way"),
            (None, None) => row.cell(""),
        };
    }
    format!("\n{}", table.render(terminal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn certificates_are_listed_with_their_ends() {
        let terminal = fixtures::terminal();
        let text = list(&fixtures::certificates(), &terminal)
            + &hosts(&fixtures::routes(), &terminal)
            + &list_added(&fixtures::own_certificates(), &terminal);
        golden::check("certs", &text);
    }
}

//! Names on the wire and on the plane's disk.

use std::net::Ipv4Addr;
use std::str::FromStr;
use std::sync::Arc;

use mill_model::dns::{DnsClient, DnsRecord, DnsTable, Records};
use mill_rpc::v1;
use mill_rpc::v1::dns_record::Data;

use super::UnreadableTables;

type Read<T> = Result<T, UnreadableTables>;

pub(super) fn write(table: &DnsTable) -> v1::Dns {
    let client = |(address, client): (&Ipv4Addr, &DnsClient)| v1::DnsClient {
        address: address.to_string(),
        networks: client.networks.clone(),
        own_names: client.own_names.iter().cloned().collect(),
        service_names: client.service_names.iter().cloned().collect(),
        replicas: client.replicas.clone(),
        is_internal: client.is_internal,
        servers: client.servers.iter().map(ToString::to_string).collect(),
    };
    let network = |(name, records): (&String, &Records)| v1::DnsNetwork {
        name: name.clone(),
        names: write_records(records),
    };
    let text = |address: Option<Ipv4Addr>| address.map(|address| address.to_string());
    v1::Dns {
        listen: text(table.listen),
        service_address: text(table.service_address),
        names: write_records(&table.records),
        clients: table.clients.iter().map(client).collect(),
        networks: table.networks.iter().map(network).collect(),
    }
}

pub(super) fn read(message: &v1::Dns) -> Read<Arc<DnsTable>> {
    let client = |client: &v1::DnsClient| {
        let read = DnsClient {
            networks: client.networks.clone(),
            own_names: client.own_names.iter().cloned().collect(),
            service_names: client.service_names.iter().cloned().collect(),
            replicas: client.replicas.clone(),
            is_internal: client.is_internal,
            servers: client.servers.iter().map(|server| address(server)).collect::<Read<_>>()?,
        };
        Ok((address(&client.address)?, read))
    };
    let network = |network: &v1::DnsNetwork| Ok((network.name.clone(), read_records(&network.names)?));
    Ok(Arc::new(DnsTable {
        listen: message.listen.as_deref().map(address).transpose()?,
        service_address: message.service_address.as_deref().map(address).transpose()?,
        records: read_records(&message.names)?,
        clients: message.clients.iter().map(client).collect::<Read<_>>()?,
        networks: message.networks.iter().map(network).collect::<Read<_>>()?,
    }))
}

fn write_records(all: &Records) -> Vec<v1::DnsName> {
    let record = |record: &DnsRecord| {
        let data = match record {
            DnsRecord::Address(address) => Data::Address(address.to_string()),
            DnsRecord::Replica { host, port } => {
                Data::Replica(v1::DnsReplica { host: host.clone(), port: (*port).into() })
            }
            DnsRecord::Name(name) => Data::Pointer(name.clone()),
        };
        v1::DnsRecord { data: Some(data) }
    };
    all.iter()
        .map(|(name, records)| v1::DnsName {
            name: name.clone(),
            records: records.iter().map(record).collect(),
        })
        .collect()
}

fn read_records(names: &[v1::DnsName]) -> Read<Records> {
    let record = |record: &v1::DnsRecord| {
        Ok(match &record.data {
            Some(Data::Address(text)) => DnsRecord::Address(address(text)?),
            Some(Data::Replica(v1::DnsReplica { host, port })) => DnsRecord::Replica {
                host: host.clone(),
                port: u16::try_from(*port).map_err(|_| UnreadableTables::Names { field: "port" })?,
            },
            Some(Data::Pointer(name)) => DnsRecord::Name(name.clone()),
            None => return Err(UnreadableTables::Names { field: "data" }),
        })
    };
    let name =
        |name: &v1::DnsName| Ok((name.name.clone(), name.records.iter().map(record).collect::<Read<_>>()?));
    names.iter().map(name).collect()
}

fn address<T: FromStr>(text: &str) -> Read<T> {
    text.parse().map_err(|_| UnreadableTables::Names { field: "address" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back_what_was_written() {
        let (listen, service_address) = (Some([10, 99, 0, 1].into()), Some([10, 98, 0, 1].into()));
        let mut table = DnsTable { listen, service_address, ..DnsTable::default() };
        table.insert("db.shop.mill", DnsRecord::Address([10, 98, 0, 7].into()));
        table
            .insert("db.shop.mill", DnsRecord::Replica { host: "node-1.node.mill".to_owned(), port: 20_000 });
        table.insert("7.0.98.10.in-addr.arpa", DnsRecord::Name("db.shop.mill".to_owned()));
        let client = DnsClient {
            networks: vec!["shop/default".to_owned()],
            own_names: ["web-2222".to_owned()].into(),
            service_names: ["web".to_owned()].into(),
            replicas: Some("tasks.web.shop.mill".to_owned()),
            is_internal: true,
            servers: vec![[192, 0, 2, 53].into()],
        };
        table.clients.insert([172, 16, 0, 2].into(), client);
        table.networks.insert("shop/default".to_owned(), table.records.clone());
        let mut wire = write(&table);
        assert_eq!(*read(&wire).unwrap(), table);
        wire.names[0].records[0].data = None;
        assert_eq!(read(&wire).unwrap_err().to_string(), "the names have an invalid field `data`");
    }
}

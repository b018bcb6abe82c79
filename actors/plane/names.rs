//! Names on the wire and on the plane's disk.

use std::net::Ipv4Addr;
use std::sync::Arc;

use mill_model::dns::{DnsRecord, DnsTable};
use mill_rpc::v1;
use mill_rpc::v1::dns_record::Data;

use super::UnreadableTables;

pub(super) fn write(table: &DnsTable) -> v1::Dns {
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
    let names = table.records.iter().map(|(name, records)| v1::DnsName {
        name: name.clone(),
        records: records.iter().map(record).collect(),
    });
    let text = |address: Option<Ipv4Addr>| address.map(|address| address.to_string());
    v1::Dns {
        listen: text(table.listen),
        service_address: text(table.service_address),
        names: names.collect(),
    }
}

pub(super) fn read(message: &v1::Dns) -> Result<Arc<DnsTable>, UnreadableTables> {
    let wrong = |field| move |_| UnreadableTables::Names { field };
    let record = |record: &v1::DnsRecord| {
        Ok(match &record.data {
            Some(Data::Address(address)) => DnsRecord::Address(address.parse().map_err(wrong("address"))?),
            Some(Data::Replica(v1::DnsReplica { host, port })) => DnsRecord::Replica {
                host: host.clone(),
                port: u16::try_from(*port).map_err(|_| UnreadableTables::Names { field: "port" })?,
            },
            Some(Data::Pointer(name)) => DnsRecord::Name(name.clone()),
            None => return Err(UnreadableTables::Names { field: "data" }),
        })
    };
    let name = |name: &v1::DnsName| {
        Ok((name.name.clone(), name.records.iter().map(record).collect::<Result<_, _>>()?))
    };
    let records = message.names.iter().map(name).collect::<Result<_, _>>()?;
    let address =
        |text: &Option<String>| text.as_ref().map(|text| text.parse().map_err(wrong("address"))).transpose();
    let (listen, service_address) = (address(&message.listen)?, address(&message.service_address)?);
    Ok(Arc::new(DnsTable { listen, service_address, records }))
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
        let mut wire = write(&table);
        assert_eq!(*read(&wire).unwrap(), table);
        wire.names[0].records[0].data = None;
        assert_eq!(read(&wire).unwrap_err().to_string(), "the names have a field `data` that makes no sense");
    }
}

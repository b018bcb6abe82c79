//! Tests addresses, and the bytes that collectors get.

use std::io::Read as _;

use mill_model::{Incarnation, Timestamp};
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use prost::Message as _;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, UdpSocket};

use super::*;
use crate::logs::Stream;

const HEAD: &str = "<27>1 1970-01-01T00:00:01.500Z node-1 shop.web web-7k2f stderr -";

fn output(bytes: &[u8]) -> ServiceOutput {
    let (alloc, bytes) = ("web-7k2f".parse().unwrap(), bytes.to_vec().into());
    let chunk = Chunk {
        at: Timestamp(1500),
        alloc,
        incarnation: Incarnation(1),
        stream: Stream::Stderr,
        bytes,
        missing: None,
    };
    ServiceOutput {
        service: Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() },
        chunk,
    }
}

async fn ship(url: &str, headers: &str) -> Result<(), ShipError> {
    let (to, batch) =
        (Collector::parse(url, headers).unwrap(), Batch::Output(vec![output(b"same\r\n\nsame\n")]));
    NetworkShipper::new(Arc::default()).ship(&to, &"node-1".parse().unwrap(), Arc::new(batch)).await
}

#[test]
fn addresses_are_stored_in_this_form() {
    let syslog = |transport, host, port| {
        format!(r#"{{"kind":"syslog","transport":"{transport}","host":"{host}","port":{port}}}"#)
    };
    let otlp = r#"{"kind":"otlp","url":"https://a.test/otlp","headers":[["Authorization","Basic eA=="],["key","a:b"]]}"#;
    for (url, headers, stored) in [
        ("https://a.test/otlp/v1/logs", "Authorization: Basic eA==\r\n\nkey=a:b", otlp.to_owned()),
        ("syslog+tls://a.test", "", syslog("tls", "a.test", 6514)),
        ("tcp://[::1]:601/", "", syslog("tcp", "::1", 601)),
        ("syslog://a.test", "", syslog("udp", "a.test", 514)),
    ] {
        assert!(Collector::parse(url, headers).unwrap() == serde_json::from_str(&stored).unwrap(), "{url}");
    }
    for (url, headers, error) in [
        ("a.test:4318", "", CollectorError::Url),
        ("https://a.test", "a: b\nBearer x", CollectorError::Header(2)),
        ("tcp://a.test", "a: b", CollectorError::Syslog),
    ] {
        assert_eq!(Collector::parse(url, headers).err(), Some(error));
    }
}

#[test]
fn program_cannot_forge_a_message_of_syslog() {
    let messages = syslog::messages(&"node-1".parse().unwrap(), &output(b"a\0<0>\rb\xff\xc3\xa4<0>1\n"), 11);
    assert_eq!(messages, [format!("{HEAD} a <0> b\u{fffd}"), format!("{HEAD} ä<0>1")]);
}

#[tokio::test]
async fn syslog_gets_each_line_by_tcp_and_udp() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, mut read) = (format!("syslog+tcp://{}", listener.local_addr().unwrap()), String::new());
    let collect = async { listener.accept().await.unwrap().0.read_to_string(&mut read).await.unwrap() };
    tokio::join!(ship(&url, ""), collect).0.unwrap();
    assert_eq!(read, format!("{HEAD} same\n").repeat(2));

    let (socket, mut datagram) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), vec![]);
    ship(&format!("udp://{}", socket.local_addr().unwrap()), "").await.unwrap();
    datagram.reserve(2048);
    socket.recv_buf(&mut datagram).await.unwrap();
    assert_eq!(datagram, format!("{HEAD} same").as_bytes());
}

#[tokio::test]
async fn otlp_gets_lines_in_order_of_time_and_may_refuse_them() {
    for (status, is_final) in [(200, None), (401, Some(false)), (400, Some(true))] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/otlp/?tenant=a", listener.local_addr().unwrap());
        let collect = async {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            let mut body = vec![0; length.parse().unwrap()];
            stream.read_exact(&mut body).await.unwrap();
            stream
                .write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes())
                .await
                .unwrap();
            (head, body)
        };
        let (result, (head, body)) = tokio::join!(ship(&url, "Key: secret"), collect);
        assert_eq!(result.err().map(|error| error.is_final()), is_final);
        assert!(head.starts_with("POST /otlp/v1/logs?tenant=a ") && head.contains("key: secret"), "{head}");
        let mut plain = vec![];
        flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut plain).unwrap();
        let request = ExportLogsServiceRequest::decode(&plain[..]).unwrap();
        let records = request.resource_logs[0].scope_logs[0].log_records.iter();
        let records: Vec<_> =
            records.map(|it| (it.time_unix_nano, it.body.clone().unwrap().value.unwrap())).collect();
        let same = Value::StringValue("same".to_owned());
        assert_eq!(records, [(1_500_000_000, same.clone()), (1_500_000_001, same)]);
    }
}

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

/// Responds to one HTTP request, and returns the request's head and body.
async fn respond(listener: &TcpListener, response: &str) -> (String, Vec<u8>) {
    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
    let mut head = String::new();
    while stream.read_line(&mut head).await.unwrap() > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
    (head, body)
}

async fn ship_batch(url: &str, batch: Batch) -> Result<(), ShipError> {
    let to = Collector::parse(url, "").unwrap();
    NetworkShipper::new(Arc::default()).ship(&to, &"node-1".parse().unwrap(), Arc::new(batch)).await
}

async fn otlp_result(batch: Batch, response: &str) -> Result<(), ShipError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::join!(ship_batch(&url, batch), respond(&listener, response)).0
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
        let response = format!("{status} X\r\ncontent-length: 0\r\n\r\n");
        let collect = respond(&listener, &response);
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

#[tokio::test]
async fn otlp_partial_success_is_reported_and_final() {
    for batch in [Batch::Output(vec![]), Batch::Spans(vec![])] {
        // Field 1 is a message with the count in field 1 and the reason in field 2.
        let error = otlp_result(batch, "200 OK\r\n\r\n\x0a\x0b\x08\x02\x12\x07too\nold").await.unwrap_err();
        assert_eq!(error.to_string(), "it rejected 2 of the records in a batch: too old");
        assert!(error.is_final());
    }
}

#[tokio::test]
async fn otlp_warning_or_unreadable_body_is_a_success() {
    for rest in ["\r\n\x0a\x05\x12\x03old", "\r\n\x0a\x00", "\r\n{}", "content-length: 9\r\n\r\n"] {
        otlp_result(Batch::Output(vec![]), &format!("200 OK\r\n{rest}")).await.unwrap();
    }
}

#[tokio::test]
async fn otlp_retry_after_is_returned_up_to_a_limit() {
    for (status, seconds, delay) in [(429, 42, Duration::from_secs(42)), (503, u64::MAX, RETRY_AFTER_MAX)] {
        let response = format!("{status} X\r\nretry-after: {seconds}\r\n\r\n");
        let error = otlp_result(Batch::Output(vec![]), &response).await.unwrap_err();
        assert_eq!((error.retry_after(), error.is_final()), (Some(delay), false));
    }
}

#[test]
fn otlp_header_lists_are_split_and_percent_decoded() {
    let parse = |headers| Collector::parse("https://a.test", headers);
    for (list, lines) in [
        ("a=b%20c,d=e", "a: b c\nd: e"),
        ("a = Basic%20e+A== , d=x:y,", "a: Basic e+A==\nd: x:y"),
        ("a=b%2520%2Cc=d", "a: b%20,c=d"),
    ] {
        assert!(parse(list).unwrap() == parse(lines).unwrap(), "{list}");
    }
    for list in ["a=b,c", "a=b%0D%0Ac:d", "a=%ff", "=b"] {
        assert_eq!(parse(list).err(), Some(CollectorError::Header(1)), "{list}");
    }
}

#[tokio::test(start_paused = true)]
async fn udp_syslog_is_paced_even_if_that_takes_longer_than_the_deadline() {
    const LINES: usize = 60_000;
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let url = format!("udp://{}", socket.local_addr().unwrap());
    let batch = Batch::Output(vec![output(&b"y\n".repeat(LINES))]);
    let start = Instant::now();
    let sender = tokio::spawn(async move { ship_batch(&url, batch).await });
    let mut reads = tokio::time::interval(Duration::from_millis(20));
    let mut received = 0;
    while !sender.is_finished() {
        reads.tick().await;
        received += std::iter::from_fn(|| socket.recv(&mut [0; 128]).ok()).count();
    }
    sender.await.unwrap().unwrap();
    assert_eq!(received, LINES);
    assert!(start.elapsed() > Timings::default().ship_deadline);
}

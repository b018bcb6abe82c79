use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::protocol::replace_request;
use super::*;
use crate::systemd::ServiceManager;

fn open(store: &SocketStore) -> TcpListener {
    store.open(SocketName::Http, |_| true, || TcpListener::bind("127.0.0.1:0")).unwrap()
}

#[tokio::test]
async fn borrowed_socket_keeps_visitors_for_the_next_plane_until_it_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let (path, store) = (socket_beside(&directory.path().join("plane.sock")), SocketStore::default());
    let plane = tokio::spawn(listen(&path, &store, &ServiceManager::default(), Duration::ZERO).unwrap());
    let (hold, mut held) = mpsc::unbounded_channel();
    let daemon = tokio::spawn(async move { borrow(&path, |sockets| hold.send(sockets).unwrap()).await });
    assert!(held.recv().await.unwrap().is_empty());
    let address = open(&store).local_addr().unwrap();
    let borrowed = held.recv().await.unwrap();

    plane.abort();
    drop(store);
    daemon.await.unwrap().unwrap_err();
    let visitor = TcpStream::connect(address).unwrap();
    let next = SocketStore::new(FdStore::default(), borrowed.clone());
    assert_eq!(open(&next).accept().unwrap().1, visitor.local_addr().unwrap());

    next.close(SocketName::Http);
    assert!(TcpStream::connect(address).is_err(), "although the daemon still holds it");
    let third = SocketStore::new(FdStore::default(), borrowed);
    TcpStream::connect(open(&third).local_addr().unwrap()).unwrap();
}

#[tokio::test]
async fn plane_of_a_service_manager_is_replaced_by_way_of_that_manager_only() {
    let directory = tempfile::tempdir().unwrap();
    let (path, store) = (directory.path().join("plane.fds"), SocketStore::default());
    let watchdog = Some(Duration::from_secs(10));
    let manager = ServiceManager::at(&directory.path().join("notify"), watchdog);
    let address = open(&store).local_addr().unwrap();
    let plane = tokio::spawn(listen(&path, &store, &manager, Duration::ZERO).unwrap());
    let ask = async |manager| {
        let mut client = UnixStream::connect(&path).await.unwrap();
        client.write_u8(replace_request(manager)).await.unwrap();
        client
    };
    let none = ServiceManager::default();
    ask(&none).await.read_u8().await.unwrap_err();

    let client = ask(&manager).await;
    plane.await.unwrap().complete(&store, &manager).unwrap();
    let inherited = client.async_io(Interest::READABLE, || Inheritance::receive(&client)).await.unwrap();
    assert_eq!(inherited.watchdog, watchdog);
    assert_eq!(open(&SocketStore::new(FdStore::default(), inherited.sockets)).local_addr().unwrap(), address);
}

/// Planes of different versions read each other's message.
#[test]
fn message_keeps_its_form() {
    use std::io::{Read as _, Write as _};

    use SocketName::{DnsTcp, DnsUdp, Http, Https, Tcp, Udp};
    let (mut ours, mut theirs) = std::os::unix::net::UnixStream::pair().unwrap();
    let socket = Arc::new(OwnedFd::from(TcpListener::bind("127.0.0.1:0").unwrap()));
    let names = [Http, Https, DnsTcp, DnsUdp, Tcp(5432), Udp(53)];
    assert_eq!(names.map(|name| SocketName::of_stored(&name.stored())), names.map(Some));
    let sockets = names.map(|name| (name, Arc::clone(&socket))).into();
    Inheritance { sockets, watchdog: Some(Duration::from_secs(10)) }.send(&ours).unwrap();
    let mut bytes = [0; 256];
    let length = theirs.read(&mut bytes).unwrap();
    assert_eq!(
        &bytes[..length],
        br#"{"sockets":["http","https","dns-tcp","dns-udp",{"tcp":5432},{"udp":53}],"watchdog_ms":10000}"#
    );
    ours.write_all(br#"{"sockets":[{"later":5432}],"more":1}"#).unwrap();
    assert!(Inheritance::receive(&theirs).unwrap().sockets.is_empty());
}

#[test]
fn more_sockets_than_one_message_holds_keep_their_names() {
    let (sender, receiver) = std::os::unix::net::UnixStream::pair().unwrap();
    let socket = Arc::new(OwnedFd::from(TcpListener::bind("127.0.0.1:0").unwrap()));
    let longest = "2001:db80:1111:2222:3333:4444:5555:6666".parse().unwrap();
    let names = (60_000..60_600).map(|port| SocketName::UdpAt(SocketAddr::new(longest, port)));
    let sockets: Sockets =
        names.chain([SocketName::Udp(53)]).map(|name| (name, Arc::clone(&socket))).collect();
    Inheritance { sockets: sockets.clone(), watchdog: None }.send(sender).unwrap();
    assert!(Inheritance::receive(receiver).unwrap().sockets.keys().eq(sockets.keys()));
    for name in sockets.into_keys() {
        assert!(!name.stored().contains(':') && SocketName::of_stored(&name.stored()) == Some(name));
    }
}

//! Serves the volume APIs of DigitalOcean and Hetzner Cloud, with loop devices for disks.
//!
//! It is as awkward as their documents allow: pages have two entries, an action takes effect at its second poll, and every seventh
//! request is refused with 409, 429 or 503. On request it lies about a detach.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use serde_json::{Value, json};

use super::disk::shut_down;
use super::hosts::{BRIDGE, Host};
use super::tool::Tool;
use super::{Context as _, Failed};

pub const TOKEN: &str = "the-right-token";
const LINKS: &str = "/dev/disk/by-id";
const PAGE: usize = 2;

/// Both providers, for one account. Host `n` is the server `n`, counted from 1. It serves until the scenario ends.
pub struct Cloud {
    port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    folder: PathBuf,
    /// Address and root directory of each server.
    servers: Vec<(String, PathBuf)>,
    volumes: Vec<Volume>,
    /// Each with its volume, its request, and the polls that it still takes.
    actions: Vec<(usize, Change, u8)>,
    requests: usize,
    lies: bool,
    detached_at: Option<Instant>,
}

struct Volume {
    id: usize,
    name: String,
    size: u64,
    image: PathBuf,
    link: String,
    /// Its server, its loop device, and a descriptor with which that goes.
    attachment: Option<(usize, String, File)>,
}

#[derive(Clone, Copy)]
enum Change {
    Attach(usize),
    Detach,
    Resize(u64),
}

type Answer = (u16, Value);

impl Cloud {
    /// # Errors
    /// A host's directory of devices can't be made.
    pub fn start(hosts: &[Host], folder: &Path) -> Result<Self, Failed> {
        fs::create_dir_all("/dev/disk").or_fail("/dev/disk")?;
        for host in hosts {
            host.run("mount -t tmpfs disks /dev/disk")?;
            fs::create_dir(host.path(LINKS)).or_fail(LINKS)?;
        }
        let servers = hosts.iter().map(|host| (host.address.to_string(), host.path(""))).collect();
        let state = Arc::new(Mutex::new(State { folder: folder.to_owned(), servers, ..State::default() }));
        let listener = TcpListener::bind((BRIDGE, 0)).or_fail("a port")?;
        let (port, shared) = (listener.local_addr().or_fail("a port")?.port(), Arc::clone(&state));
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| drop(serve(&stream, &shared)));
        });
        Ok(Self { port, state })
    }

    pub fn endpoint(&self, provider: &str) -> String {
        format!("http://{BRIDGE}:{}/{}", self.port, if provider == "hetzner" { "v1" } else { "v2" })
    }

    /// From now on a detach succeeds without an effect, or has one again.
    pub fn lie(&self, lies: bool) {
        lock(&self.state).lies = lies;
    }

    pub fn detached_at(&self) -> Option<Instant> {
        lock(&self.state).detached_at
    }

    pub fn volumes(&self) -> usize {
        lock(&self.state).volumes.len()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> Result<(), Failed> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    let mut body =
        vec![0; header("content-length").and_then(|length| length.parse().ok()).unwrap_or_default()];
    reader.read_exact(&mut body).or_fail("a body")?;
    let (method, target) =
        head.first().and_then(|line| line.strip_suffix(" HTTP/1.1")?.split_once(' ')).or_fail("a request")?;
    let (is_hetzner, mut state) = (target.starts_with("/v1/"), lock(state));
    state.requests += 1;
    let (status, answer) = match state.requests % 21 {
        _ if header("authorization") != Some(&format!("Bearer {TOKEN}")) => {
            (401, "unable to authenticate".into())
        }
        0 => (503, "try again".into()),
        7 => (429, "rate limit exceeded".into()),
        14 => (409, "the resource has changed".into()),
        _ => state
            .answer(method, target, &serde_json::from_slice(&body).unwrap_or_default())
            .unwrap_or_else(|failed| (500, failed.to_string().into())),
    };
    let text = match answer {
        Value::String(message) if is_hetzner => {
            json!({ "error": { "code": "error", "message": message } }).to_string()
        }
        Value::String(message) => json!({ "id": "error", "message": message }).to_string(),
        Value::Null => String::new(),
        answer => answer.to_string(),
    };
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nconnection: close\r\nretry-after: 1\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    )
    .or_fail("an answer")
}

impl State {
    fn answer(&mut self, method: &str, target: &str, body: &Value) -> Result<Answer, Failed> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parameter =
            |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        let (is_hetzner, page) =
            (parts[0] == "v1", parameter("page").and_then(|page| page.parse().ok()).unwrap_or(1));
        let at = parts.get(2).and_then(|id| {
            self.volumes.iter().position(|it| id.trim_start_matches("uuid-") == it.id.to_string())
        });
        Ok(match (method, parts.as_slice(), at) {
            ("GET", ["v1", kind @ "servers"] | ["v2", kind @ "droplets"], _) => {
                // DigitalOcean lists GPU Droplets only on request. The second server is one.
                let is_listed = |id| is_hetzner || (id == 2) == (parameter("type") == Some("gpus"));
                let all = self.servers.iter().zip(1..).filter(|(_, id)| is_listed(*id));
                let all = all.map(|((address, _), id)| server(is_hetzner, id, address));
                paged(is_hetzner, kind, &all.collect::<Vec<_>>(), page)
            }
            ("GET", [_, "volumes"], _) => {
                let named =
                    self.volumes.iter().filter(|it| parameter("name").is_none_or(|name| it.name == name));
                paged(is_hetzner, "volumes", &named.map(|it| it.shown(is_hetzner)).collect::<Vec<_>>(), page)
            }
            ("POST", [_, "volumes"], _) => self.create(is_hetzner, body)?,
            ("GET", [_, "volumes", _], Some(at)) => {
                (200, json!({ "volume": self.volumes[at].shown(is_hetzner) }))
            }
            ("DELETE", [_, "volumes", _], Some(at)) if self.volumes[at].attachment.is_some() => {
                (409, "it is attached".into())
            }
            ("DELETE", [_, "volumes", _], Some(at)) => {
                fs::remove_file(self.volumes.remove(at).image).or_fail("an image")?;
                (204, Value::Null)
            }
            ("POST", ["v1", "volumes", _, "actions", kind], Some(at)) => {
                self.begin(true, at, kind, [&body["server"], &body["size"]])
            }
            ("POST", ["v2", "volumes", _, "actions"], Some(at)) => self.begin(
                false,
                at,
                body["type"].as_str().unwrap_or_default(),
                [&body["droplet_id"], &body["size_gigabytes"]],
            ),
            ("GET", ["v1", "actions", action] | ["v2", "volumes", _, "actions", action], _) => {
                self.poll(is_hetzner, action.parse().or_fail("an action")?)?
            }
            _ => (404, "not found".into()),
        })
    }

    fn create(&mut self, is_hetzner: bool, body: &Value) -> Result<Answer, Failed> {
        let (size, region, least) =
            if is_hetzner { ("size", "location", 10) } else { ("size_gigabytes", "region", 1) };
        let name = body["name"].as_str().filter(|name| name.len() <= 64 && body[region] == "near");
        let Some((name, size)) = name.zip(body[size].as_u64().filter(|size| *size >= least)) else {
            return Ok((422, "invalid input".into()));
        };
        if self.volumes.iter().any(|volume| volume.name == name) {
            return Ok((409, "the name is taken".into()));
        }
        let (id, image) = (self.requests, self.folder.join(format!("{name}.img")));
        File::create(&image).and_then(|file| file.set_len(size << 30)).or_fail("an image")?;
        let link = if is_hetzner {
            format!("{LINKS}/scsi-0HC_Volume_{id}")
        } else {
            format!("{LINKS}/scsi-0DO_Volume_{name}")
        };
        let volume =
            self.volumes.push_mut(Volume { id, name: name.to_owned(), size, image, link, attachment: None });
        Ok((201, json!({ "volume": volume.shown(is_hetzner) })))
    }

    fn begin(&mut self, is_hetzner: bool, at: usize, kind: &str, [server, size]: [&Value; 2]) -> Answer {
        let (volume, server) = (&self.volumes[at], server.as_u64().and_then(|id| usize::try_from(id).ok()));
        let change = match (kind, &volume.attachment, server, size.as_u64()) {
            ("attach", None, Some(server), _) => Change::Attach(server),
            ("detach", Some((holder, ..)), ..) if is_hetzner || server == Some(*holder) => Change::Detach,
            ("resize", _, _, Some(size)) if size > volume.size => Change::Resize(size),
            _ => return (422, format!("it can't {kind} now").into()),
        };
        self.actions.push((volume.id, change, 2));
        (202, action(is_hetzner, self.actions.len() - 1, false))
    }

    fn poll(&mut self, is_hetzner: bool, number: usize) -> Result<Answer, Failed> {
        let (id, change, polls) = self.actions.get_mut(number).or_fail("an action")?;
        let (is_due, is_done) = (*polls == 1, *polls <= 1);
        *polls = polls.saturating_sub(1);
        let volume = self.volumes.iter_mut().find(|volume| volume.id == *id).or_fail("a volume")?;
        match *change {
            _ if !is_due => {}
            Change::Attach(server) => volume.attach(server, &self.servers[server - 1].1)?,
            Change::Detach if self.lies => {}
            Change::Detach => {
                volume.detach(&self.servers)?;
                self.detached_at = Some(Instant::now());
            }
            Change::Resize(size) => volume.resize(size)?,
        }
        Ok((200, action(is_hetzner, number, is_done)))
    }
}

impl Volume {
    fn shown(&self, is_hetzner: bool) -> Value {
        let (Self { id, name, size, link, .. }, server) =
            (self, self.attachment.as_ref().map(|(server, ..)| *server));
        match is_hetzner {
            true => {
                json!({ "id": id, "name": name, "size": size, "server": server, "location": { "name": "near" }, "linux_device": link })
            }
            false => {
                json!({ "id": format!("uuid-{id}"), "name": name, "size_gigabytes": size, "droplet_ids": server.as_slice(), "region": { "slug": "near" } })
            }
        }
    }

    fn attach(&mut self, server: usize, root: &Path) -> Result<(), Failed> {
        let device =
            Tool::new("losetup").args(["--find", "--show"]).args([&self.image]).run()?.trim().to_owned();
        let holder = File::open(&device).or_fail(&device)?;
        Tool::new("losetup").args(["--detach", &device]).run()?;
        std::os::unix::fs::symlink(&device, format!("{}{}", root.display(), self.link))
            .or_fail("a device's link")?;
        self.attachment = Some((server, device, holder));
        Ok(())
    }

    /// Pulls the disk out: what its server hasn't written is lost, and all that it writes from now on fails.
    fn detach(&mut self, servers: &[(String, PathBuf)]) -> Result<(), Failed> {
        let Some((server, device, _holder)) = self.attachment.take() else { return Ok(()) };
        let root = &servers[server - 1].1;
        let mounts = fs::read_to_string(root.with_file_name("mounts")).or_fail("a host's mounts")?;
        if let Some(point) =
            mounts.lines().find_map(|line| line.strip_prefix(&device)?.strip_prefix(' ')?.split(' ').next())
        {
            shut_down(Path::new(&format!("{}{point}", root.display())))?;
        }
        fs::remove_file(format!("{}{}", root.display(), self.link)).or_fail("a device's link")?;
        let next = self.image.with_extension("next");
        Tool::new("cp").args(["--sparse=always"]).args([&self.image, &next]).run()?;
        fs::rename(next, &self.image).or_fail("an image")
    }

    fn resize(&mut self, size: u64) -> Result<(), Failed> {
        File::options()
            .write(true)
            .open(&self.image)
            .and_then(|file| file.set_len(size << 30))
            .or_fail("an image")?;
        self.size = size;
        self.attachment.iter().try_for_each(|(_, device, _)| {
            Tool::new("losetup").args(["--set-capacity", device]).run().map(drop)
        })
    }
}

fn server(is_hetzner: bool, id: usize, address: &str) -> Value {
    let name = format!("server-{id}");
    match is_hetzner {
        true => {
            json!({ "id": id, "name": name, "location": { "name": "near" }, "public_net": { "ipv4": null }, "private_net": [{ "ip": address }] })
        }
        false => {
            json!({ "id": id, "name": name, "region": { "slug": "near" }, "networks": { "v4": [{ "ip_address": address }] } })
        }
    }
}

fn action(is_hetzner: bool, id: usize, is_done: bool) -> Value {
    let statuses = if is_hetzner { ["running", "success"] } else { ["in-progress", "completed"] };
    json!({ "action": { "id": id, "status": statuses[usize::from(is_done)] } })
}

fn paged(is_hetzner: bool, kind: &str, all: &[Value], page: usize) -> Answer {
    let (entries, next) =
        (all.chunks(PAGE).nth(page - 1).unwrap_or_default(), (all.len() > page * PAGE).then_some(page + 1));
    let answer = match (is_hetzner, next) {
        (true, _) => json!({ kind: entries, "meta": { "pagination": { "page": page, "next_page": next } } }),
        (false, Some(next)) => {
            json!({ kind: entries, "links": { "pages": { "next": format!("?page={next}") } } })
        }
        (false, None) => json!({ kind: entries, "links": {} }),
    };
    (200, answer)
}

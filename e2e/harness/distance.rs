//! Moves hosts to a second bridge, whose link to the first delays every frame.
//!
//! Many kernels lack `netem`. So `socat` passes the frames of a TAP device on each bridge to this process, which holds them back.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use super::hosts::WIRE;
use super::tool::Tool;
use super::until::let_pass;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, PollResult, until};

const FAR_BRIDGE: &str = "far";

/// Above the MTU with the Ethernet header. A TAP device without offloads sends nothing longer.
const FRAME_BYTES_MAX: usize = 2048;

/// The link. It is cut when this value is dropped.
pub struct Distance(Vec<Child>);

impl Distance {
    /// Puts the hosts with these numbers a round trip away from the others, and from the scenario.
    ///
    /// # Errors
    /// `socat` is missing, or the kernel refuses a device.
    pub fn start(far_hosts: &[u8], round_trip: Duration) -> Result<Self, Failed> {
        ip(&format!("link add {FAR_BRIDGE} up type bridge"))?;
        let mut link = Self(vec![]);
        let (near, far) = (link.tap(WIRE)?, link.tap(FAR_BRIDGE)?);
        for (from, to) in [(&near, &far), (&far, &near)] {
            let copy = |socket: &UnixDatagram| socket.try_clone().or_fail("a socket");
            relay(copy(from)?, copy(to)?, round_trip / 2);
        }
        far_hosts.iter().try_for_each(|number| ip(&format!("link set host{number} master {FAR_BRIDGE}")))?;
        Ok(link)
    }

    /// Returns a socket with one datagram for each frame of a new port of a bridge.
    fn tap(&mut self, bridge: &str) -> Result<UnixDatagram, Failed> {
        let (ours, theirs) = UnixDatagram::pair().or_fail("a socket pair")?;
        let device = format!("TUN,tun-type=tap,tun-name=tap-{bridge},iff-no-pi,iff-up");
        let socat = Command::new("socat").args([&device, "FD:0"]).stdin(OwnedFd::from(theirs)).spawn();
        self.0.push(socat.or_fail("can't run socat (`cargo xtask install`)")?);
        until("the TAP device exists", SETTLES_WITHIN, || {
            ip(&format!("link set tap-{bridge} master {bridge}")).map(PollResult::Yes)
        })?;
        Ok(ours)
    }
}

impl Drop for Distance {
    fn drop(&mut self) {
        for socat in &mut self.0 {
            let _ = socat.kill();
            let _ = socat.wait();
        }
    }
}

fn relay(from: UnixDatagram, to: UnixDatagram, delay: Duration) {
    let (queue, frames) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = [0; FRAME_BYTES_MAX];
        while let Ok(length) = from.recv(&mut buffer)
            && queue.send((Instant::now() + delay, buffer[..length].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, frame) in frames {
            let_pass(due.saturating_duration_since(Instant::now()));
            if to.send(&frame).is_err() {
                return;
            }
        }
    });
}

fn ip(args: &str) -> Result<(), Failed> {
    Tool::new("ip").args(args.split(' ')).run().map(drop)
}

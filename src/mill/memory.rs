//! Chooses the allocator, and returns its free memory to the system.
//!
//! # Why
//! - **mimalloc.** With glibc's allocator, a quarter of the instructions of a proxied request were in `malloc` and `free`. It also
//!   serves the C libraries, so the process has one heap.
//! - **No transparent huge pages.** They would round each part of a small heap up to 2 MB.
//! - **A timer.** mimalloc releases memory only during later allocations, so an idle node would keep the peak of its last deploy.

use std::convert::Infallible;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns free memory to the system at this interval, forever.
pub(crate) async fn give_back(every: Duration) -> Infallible {
    loop {
        tokio::time::sleep(every).await;
        mimalloc::collect(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes of this process that belong to no file (proc_pid_status(5)).
    fn anonymous() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().strip_suffix(" kB").unwrap().parse::<u64>().unwrap() << 10
    }

    #[tokio::test(start_paused = true)]
    async fn free_memory_between_live_blocks_is_returned() {
        let mut blocks: Vec<Option<Box<[u8; 4096]>>> = (0..8192).map(|_| Some(Box::new([1; 4096]))).collect();
        let full = anonymous();
        blocks.iter_mut().filter(|block| block.is_some()).enumerate().for_each(|(at, block)| {
            // Every 64th stays, so that the heap can't shrink from its end.
            if at % 64 != 0 {
                *block = None;
            }
        });
        tokio::select! {
            never = give_back(Duration::from_secs(2)) => match never {},
            () = tokio::time::sleep(Duration::from_secs(3)) => {}
        }
        let left = anonymous();
        assert!(left + (20 << 20) < full, "{left} of {full} bytes");
        assert_eq!(blocks.iter().flatten().count(), 128);
    }
}

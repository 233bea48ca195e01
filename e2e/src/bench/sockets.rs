//! io_uring against epoll for the traffic of a cluster, on loopback, beside whole RPC calls with TLS.
//!
//! One thread is the client and one the server. Each connection has one call in flight. The three subjects take turns in each round.

mod calls;
mod loops;

use std::fmt::Write as _;
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use anyhow::anyhow;
use rustix::time::{ClockId, clock_gettime};

use super::median;
use loops::Side;

/// The calls of one measurement.
#[derive(Clone, Copy)]
struct Traffic {
    name: &'static str,
    connections: usize,
    /// For each connection.
    calls: usize,
    request_bytes: usize,
}

const ANSWER_BYTES: usize = 64;

const TRAFFIC: [Traffic; 3] = [
    Traffic { name: "256 bytes, 1 connection", connections: 1, calls: 8_000, request_bytes: 256 },
    Traffic { name: "256 bytes, 64 connections", connections: 64, calls: 300, request_bytes: 256 },
    Traffic { name: "1 MiB, 4 connections", connections: 4, calls: 100, request_bytes: 1 << 20 },
];

/// Microseconds per call: the CPU time of both sides, and the elapsed time.
type Times = [f64; 2];

/// Measures, and returns a table. Ratios are medians of the ratios within a round.
pub fn run(rounds: usize) -> anyhow::Result<String> {
    let mut table = String::from(
        "| requests | CPU µs per call: epoll | io_uring | RPC | io_uring / epoll: CPU (range) | elapsed | saved, of an RPC's CPU |\n\
         |---|---|---|---|---|---|---|\n",
    );
    for traffic in TRAFFIC {
        let mut all: Vec<[Times; 3]> = Vec::new();
        for round in 0..rounds {
            let mut times = [Times::default(); 3];
            for subject in (0..3).map(|turn| (turn + round) % 3) {
                times[subject] = match subject {
                    0 => bare(traffic, loops::with_epoll)?,
                    1 => bare(traffic, loops::with_io_uring)?,
                    _ => calls::measure(traffic)?,
                };
            }
            all.push(times);
        }
        let [epoll, ring, rpc] = [0, 1, 2].map(|at| median(all.iter().map(|times| times[at][0]).collect()));
        let ratios = |at: usize| all.iter().map(|[epoll, ring, _]| ring[at] / epoll[at]).collect::<Vec<_>>();
        let (least, most) = ratios(0).iter().fold((f64::MAX, 0.0), |(a, b), x| (x.min(a), x.max(b)));
        let (cpu, elapsed, name) = (median(ratios(0)), median(ratios(1)), traffic.name);
        let saved =
            median(all.iter().map(|[epoll, ring, rpc]| (epoll[0] - ring[0]) / rpc[0] * 100.0).collect());
        writeln!(
            table,
            "| {name} | {epoll:.1} | {ring:.1} | {rpc:.1} | {cpu:.2} ({least:.2} to {most:.2}) | {elapsed:.2} | {saved:.0}% |"
        )?;
    }
    Ok(table)
}

/// Measures an event loop without TLS or framing.
fn bare(traffic: Traffic, event_loop: fn(Vec<Side>) -> anyhow::Result<()>) -> anyhow::Result<Times> {
    let (listener, mut clients, mut servers) = (TcpListener::bind("127.0.0.1:0")?, Vec::new(), Vec::new());
    for _ in 0..traffic.connections {
        clients.push(Side::new(TcpStream::connect(listener.local_addr()?)?, traffic, true)?);
        servers.push(Side::new(listener.accept()?.0, traffic, false)?);
    }
    timed(traffic, || {
        let server = std::thread::spawn(move || event_loop(servers));
        event_loop(clients).and(server.join().map_err(|_| anyhow!("the server panicked"))?)
    })
}

fn timed(traffic: Traffic, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Times> {
    let cpu = || {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    let (before, began) = (cpu(), Instant::now());
    work()?;
    let calls = (traffic.connections * traffic.calls) as f64;
    Ok([cpu() - before, began.elapsed().as_secs_f64()].map(|seconds| seconds * 1e6 / calls))
}

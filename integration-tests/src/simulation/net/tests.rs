//! Tests that each simulated network fault has its documented effect, on the right connections.

use doldam_runtime::net::{BoxReadHalf, BoxWriteHalf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::*;

/// A timeout that expires only if the traffic is blocked.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Both ends of a test connection from machine `a` to machine `b`.
struct Link {
    near_in: BoxReadHalf,
    near_out: BoxWriteHalf,
    far_in: BoxReadHalf,
    far_out: BoxWriteHalf,
    /// The process on machine `b`.
    far: Arc<Incarnation>,
}

fn new_network(seed: u64) -> Arc<Network> {
    Network::new(seed, Trace::new(false))
}

async fn connect(network: &Arc<Network>) -> Link {
    let [near, far] = ["a", "b"].map(|name| Incarnation::new(name, 1));
    let (net, far_net) = (network.net_of(&near), network.net_of(&far));
    let listener = far_net.bind("b:1").await.unwrap();
    let (connected, accepted) = tokio::join!(net.connect("b:1"), listener.accept());
    let (near_in, near_out) = connected.unwrap().into_halves();
    let (far_in, far_out) = accepted.unwrap().register().unwrap().into_halves();
    Link { near_in, near_out, far_in, far_out, far }
}

/// Reads the next byte, or returns the kind of the error or timeout.
async fn read(half: &mut BoxReadHalf) -> Result<u8, ErrorKind> {
    let read = timeout(TIMEOUT, half.read_u8()).await;
    read.unwrap_or(Err(ErrorKind::TimedOut.into())).map_err(|error| error.kind())
}

#[tokio::test(start_paused = true)]
async fn the_first_byte_is_awaited_and_not_consumed() {
    let network = new_network(1);
    let [net, far_net] = ["a", "b"].map(|name| network.net_of(&Incarnation::new(name, 1)));
    let listener = far_net.bind("b:1").await.unwrap();
    let (near, far) = tokio::join!(net.connect("b:1"), listener.accept());
    let (mut near, mut far) = (near.unwrap(), far.unwrap());
    assert!(timeout(TIMEOUT, far.first_byte()).await.is_err());
    near.write_all(b"xy").await.unwrap();
    assert_eq!([far.first_byte().await, far.first_byte().await], [Some(b'x'); 2]);
    assert_eq!(read(&mut far.register().unwrap().into_halves().0).await, Ok(b'x'));

    drop(net.connect("b:1").await.unwrap());
    assert_eq!(listener.accept().await.unwrap().first_byte().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_one_way_partition_still_delivers_in_the_other_direction() {
    let network = new_network(1);
    let mut link = connect(&network).await;
    network.block("a", "b");
    link.near_out.write_all(b"x").await.unwrap();
    link.far_out.write_all(b"y").await.unwrap();
    assert_eq!(read(&mut link.near_in).await, Ok(b'y'));
    assert_eq!(read(&mut link.far_in).await, Err(ErrorKind::TimedOut));
}

#[tokio::test(start_paused = true)]
async fn data_held_by_a_partition_arrives_after_healing_or_the_connection_is_reset() {
    let mut seen = BTreeSet::new();
    for seed in 0..20 {
        let network = new_network(seed);
        let mut link = connect(&network).await;
        network.block("a", "b");
        link.near_out.write_all(b"x").await.unwrap();
        network.heal();
        seen.insert(read(&mut link.far_in).await);
    }
    assert_eq!(seen, BTreeSet::from([Ok(b'x'), Err(ErrorKind::ConnectionReset)]));
}

#[tokio::test(start_paused = true)]
async fn a_slow_machine_delays_traffic_in_both_directions_until_healed() {
    let network = new_network(1);
    let mut link = connect(&network).await;
    network.set_slow("b", Duration::from_secs(3));
    for there_and_back in [6, 0] {
        let began = Instant::now();
        link.near_out.write_all(b"x").await.unwrap();
        assert_eq!(read(&mut link.far_in).await, Ok(b'x'));
        link.far_out.write_all(b"y").await.unwrap();
        assert_eq!(read(&mut link.near_in).await, Ok(b'y'));
        assert_eq!(began.elapsed().as_secs(), there_and_back);
        network.heal();
    }
}

/// Waits for the next byte to arrive at machine `b`, and returns the time of arrival.
async fn arrival(link: &mut Link) -> Instant {
    assert_eq!(read(&mut link.far_in).await, Ok(b'x'));
    Instant::now()
}

#[tokio::test(start_paused = true)]
async fn random_latency_reorders_data_across_connections() {
    let network = new_network(1);
    let (mut one, mut other) = (connect(&network).await, connect(&network).await);
    network.set_faults(LinkFaults { latency_max_ms: 1000, ..LinkFaults::default() });
    let (began, mut overtaken) = (Instant::now(), 0);
    for _ in 0..20 {
        one.near_out.write_all(b"x").await.unwrap();
        other.near_out.write_all(b"x").await.unwrap();
        let (first, second) = tokio::join!(arrival(&mut one), arrival(&mut other));
        overtaken += u32::from(second < first);
    }
    assert!((1..20).contains(&overtaken), "{overtaken} of 20");
    let took = began.elapsed();
    assert!(took > Duration::from_secs(5), "the later of two takes 667 ms on average: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn connections_are_refused_at_the_configured_rate() {
    let network = new_network(1);
    let [near, far] = ["a", "b"].map(|name| network.net_of(&Incarnation::new(name, 1)));
    let listener = far.bind("b:1").await.unwrap();
    for (refused, expected) in [(0, 0..=0), (500, 30..=70), (1000, 100..=100)] {
        network.set_faults(LinkFaults { refused, ..LinkFaults::default() });
        let mut count = 0;
        for _ in 0..100 {
            match near.connect("b:1").await {
                Ok(_) => drop(listener.accept().await.unwrap()),
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
                    count += 1;
                }
            }
        }
        assert!(expected.contains(&count), "{count} of 100 at {refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reset_fails_both_the_writer_and_the_reader() {
    let network = new_network(1);
    let (mut one, mut other) = (connect(&network).await, connect(&network).await);
    network.set_faults(LinkFaults { resets: 1000, ..LinkFaults::default() });
    let failed = one.near_out.write_all(b"x").await.unwrap_err();
    assert_eq!(failed.kind(), ErrorKind::BrokenPipe);
    assert_eq!(read(&mut one.far_in).await, Err(ErrorKind::ConnectionReset));
    network.reset_some(1);
    for half in [&mut other.near_in, &mut other.far_in] {
        assert_eq!(read(half).await, Err(ErrorKind::ConnectionReset));
    }
}

#[tokio::test(start_paused = true)]
async fn a_kill_resets_connections_immediately_and_a_power_failure_after_the_reboot() {
    for (is_loud, heard) in [(true, ErrorKind::ConnectionReset), (false, ErrorKind::TimedOut)] {
        let network = new_network(1);
        let mut link = connect(&network).await;
        link.far.die();
        network.drop_process(&link.far, is_loud);
        assert_eq!(read(&mut link.near_in).await, Err(heard));
        network.power_on("b");
        assert_eq!(read(&mut link.near_in).await, Err(ErrorKind::ConnectionReset));
    }
}

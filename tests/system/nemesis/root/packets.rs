//! Tests real network faults between nodes in network namespaces: packets are lost, duplicated, delayed and
//! reordered, and cables are unplugged. Needs root and iproute2.
//!
//! If the kernel has no `netem`, packets are selected by their IP identification: one in 16 is lost and one
//! in 8 duplicated. There are no delays then. `PACKETS_SECONDS` sets the duration of each fault.

use std::net::Ipv4Addr;
use std::time::Duration;

use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::root::run;
use tests::work::env_or;

use crate::nemesis::trial::Trial;

const NODES: u32 = 3;

/// A bridge with a network namespace for each node. Everything is removed when this is dropped.
struct Net {
    name: String,
    prefix: [u8; 3],
}

/// Runs `ip` with the arguments in this string.
fn ip(arguments: &str) -> Result<(), String> {
    run(&format!("ip {arguments}").split(' ').collect::<Vec<_>>()).map(drop)
}

fn tc(arguments: &str) -> Result<(), String> {
    run(&format!("tc {arguments}").split(' ').collect::<Vec<_>>()).map(drop)
}

impl Net {
    /// Creates the network.
    ///
    /// # Errors
    /// The reason why it can't be created.
    fn new() -> Result<Net, String> {
        let process = std::process::id();
        // This address range is reserved for network tests.
        let net = Net { name: format!("sy{process}"), prefix: [198, 18, process as u8] };
        let [a, b, c] = net.prefix;
        ip(&format!("link add {} type bridge", net.name))?;
        ip(&format!("addr add {a}.{b}.{c}.254/24 dev {}", net.name))?;
        ip(&format!("link set {} up", net.name))?;
        // A pair of interfaces that discards all packets sent to it.
        ip(&format!("link add {0}h type veth peer name {0}i", net.name))?;
        for end in ["h", "i"] {
            ip(&format!("link set {}{end} up", net.name))?;
        }
        for id in 1..=NODES {
            let space = net.space(id);
            let cable = net.cable(id);
            ip(&format!("netns add {space}"))?;
            ip(&format!("link add {cable} type veth peer name eth0 netns {space}"))?;
            ip(&format!("link set {cable} master {} up", net.name))?;
            ip(&format!("-n {space} addr add {a}.{b}.{c}.{id}/24 dev eth0"))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!("-n {space} link set lo up"))?;
        }
        Ok(net)
    }

    fn space(&self, id: u32) -> String {
        format!("{}-{id}", self.name)
    }

    fn cable(&self, id: u32) -> String {
        format!("{}n{id}", self.name)
    }

    fn addresses(&self) -> Vec<Ipv4Addr> {
        let [a, b, c] = self.prefix;
        (1..=NODES).map(|id| Ipv4Addr::new(a, b, c, id as u8)).collect()
    }

    fn pull(&self, id: u32) {
        ip(&format!("link set {} down", self.cable(id))).unwrap();
    }

    fn plug(&self, id: u32) {
        ip(&format!("link set {} up", self.cable(id))).unwrap();
    }

    /// Makes all cables unreliable. Returns a description of the faults.
    fn spoil(&self) -> Result<&'static str, String> {
        const HOW: &str = "delay 5ms 10ms 25% loss 5% duplicate 10% reorder 25% 50%";
        let netem = |id| {
            tc(&format!("qdisc add dev {} root netem {HOW}", self.cable(id)))?;
            tc(&format!("-n {} qdisc add dev eth0 root netem {HOW}", self.space(id)))
        };
        match (1..=NODES).try_for_each(netem) {
            Ok(()) => Ok(HOW),
            Err(_) => {
                (1..=NODES).try_for_each(|id| self.spoil_by_number(id)).map(|()| "1/16 lost, 1/8 doubled")
            }
        }
    }

    /// Selects packets by the low bits of their IP identification. It grows by one with each packet of a
    /// connection, and a retransmitted packet has a new one.
    fn spoil_by_number(&self, id: u32) -> Result<(), String> {
        let cable = self.cable(id);
        let hole = format!("{}h", self.name);
        tc(&format!("qdisc add dev {cable} clsact"))?;
        for (direction, number) in [("ingress", 5), ("egress", 11)] {
            let lost = format!("u32 match u16 {number} 15 at 4 action mirred egress redirect dev {hole}");
            tc(&format!("filter add dev {cable} {direction} prio 1 protocol ip {lost}"))?;
        }
        let doubled = format!("u32 match u16 2 7 at 4 action mirred egress mirror dev {cable}");
        tc(&format!("filter add dev {cable} egress prio 2 protocol ip {doubled}"))
    }

    fn repair(&self) {
        for id in 1..=NODES {
            // Some of these don't exist, depending on the method.
            let _one = tc(&format!("qdisc del dev {} root", self.cable(id)));
            let _other = tc(&format!("-n {} qdisc del dev eth0 root", self.space(id)));
            let _third = tc(&format!("qdisc del dev {} clsact", self.cable(id)));
        }
    }

    /// Returns the number of TCP segments that nodes retransmitted, according to their kernels.
    fn sent_again(&self) -> u64 {
        let of = |id: u32| -> Option<u64> {
            let table = run(&["ip", "netns", "exec", &self.space(id), "cat", "/proc/net/snmp"]).ok()?;
            let line = table.lines().filter(|line| line.starts_with("Tcp:")).nth(1)?;
            line.split_whitespace().nth(12)?.parse().ok()
        };
        (1..=NODES).filter_map(of).sum()
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for id in 1..=NODES {
            // This fails if the network was only partly created.
            let _cable = ip(&format!("link del {}", self.cable(id)));
            let _space = ip(&format!("netns del {}", self.space(id)));
        }
        let _hole = ip(&format!("link del {}h", self.name));
        let _bridge = ip(&format!("link del {}", self.name));
    }
}

#[test]
#[ignore = "root: needs iproute2"]
fn lost_doubled_and_late_packets_and_pulled_cables_lose_nothing() {
    let net = Net::new().unwrap();
    let mut plan = Plan::new(NODES).with("--tls.peers=off").with("--tls.clients=off").with("--tls.http=off");
    plan.groups = 1;
    let mut nodes = Nodes::at(plan, net.addresses());
    for id in nodes.ids() {
        nodes.node_mut(id).within = ["ip", "netns", "exec", &net.space(id)].map(str::to_string).to_vec();
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let mut trial = Trial::start(&nodes);
    let lasting = Duration::from_secs(env_or("PACKETS_SECONDS", 2));

    let how = net.spoil().unwrap();
    std::thread::sleep(lasting);
    trial.running.await_writes(20);
    let sent_again = until("a lost packet", TIMEOUT, || Some(net.sent_again()).filter(|count| *count > 0));
    println!("{how} for {lasting:?}: {sent_again} segments sent again");
    trial.heal(|| net.repair());

    for what in ["leader", "another one", "all"] {
        let leader = nodes.await_leader(1);
        let cut = match what {
            "leader" => vec![leader],
            "all" => nodes.ids(),
            _ => vec![leader % NODES + 1],
        };
        let pull = || {
            cut.iter().for_each(|id| net.pull(*id));
            std::thread::sleep(lasting);
        };
        if what == "all" {
            pull()
        } else {
            trial.under(what, 20, pull)
        }
        trial.heal(|| cut.iter().for_each(|id| net.plug(*id)));
    }
    trial.check(&nodes);
}

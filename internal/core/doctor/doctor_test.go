package doctor

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/qemubug"

	"sauh.dev/sauh/internal/core/model"
)

func now() time.Time { return time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC) }

// healthyCluster returns a three-node cluster without findings.
func healthyCluster() Facts {
	f := Facts{Now: now(), Cluster: &Cluster{
		Quorate: true, Votes: 3, Online: 3, Quorum: 2, Tolerance: &Tolerance{Nodes: 1, Wanted: 1},
		Jobs: []ReplicationJob{
			{Job: "100-0", From: "n1", To: "n2", Synced: now().Add(-time.Hour), Due: now().Add(-maxSyncDelay)},
		},
	}}
	names := []string{"n1", "n2", "n3"}
	for _, name := range names {
		f.Cluster.Members = append(f.Cluster.Members, Member{Name: name, Online: true, Version: "1.0", QEMU: "10.0"})
		f.Cluster.Fencing = append(f.Cluster.Fencing, Fencing{Node: name, Method: "ipmi: " + name, Grade: "rehearsed"})
		n := healthyNode(name)
		for _, other := range names {
			if other == name {
				continue
			}
			n.Offsets = append(n.Offsets, Offset{Node: other, Uncertainty: time.Millisecond})
			for _, network := range []string{Management, ClusterNetwork} {
				n.Paths = append(n.Paths, Path{
					To: other, Network: network, RoundTrip: time.Millisecond, MTU: 9000, LargestReply: 9000,
				})
			}
		}
		f.Nodes = append(f.Nodes, n)
	}
	return f
}

// healthyNode returns a node without findings.
func healthyNode(name string) Node {
	address := "10.0.1." + name[1:]
	return Node{
		Name: name, Agent: true, Member: true, Clock: &Clock{Synchronized: true, By: "chrony", Status: "normal"},
		Names: []Name{{Name: name, Resolved: []string{"127.0.1.1"}, Known: []string{address}}},
		Addresses: []Address{
			{Network: Management, Address: address, Interface: "vmbr0", Subnet: "10.0.1.0/24", MTU: 1500, Up: true},
			{
				Network: ClusterNetwork, Address: "10.0.2." + name[1:], Interface: "eth1", Subnet: "10.0.2.0/24",
				MTU: 9000, Up: true,
			},
		},
		Disks:    []Disk{{Name: "/var/lib/sauh", Took: time.Millisecond, Total: 100 << 30, Available: 50 << 30}},
		Storages: []Storage{{Name: "nas", Took: time.Millisecond, Total: 100 << 30, Available: 50 << 30}},
		QEMU:     &QEMU{Version: "10.0.13", Accel: "kvm"}, Guard: &Guard{Responds: true, Grade: "hardware"},
		KSM:          &KSM{Available: true},
		Certificates: []Certificate{{Name: "node.pem", Expires: now().Add(certExpiryWarning)}},
	}
}

// A symptom is a change to a healthy cluster that causes a finding, and a similar change that does not.
type symptom struct {
	code     Code
	faulty   func(f *Facts)
	nodes    string // the affected nodes
	reason   string
	harmless func(f *Facts)
}

// onFirstNode returns a change that affects only n1.
func onFirstNode(change func(n *Node)) func(*Facts) { return func(f *Facts) { change(&f.Nodes[0]) } }

// configSymptom is a problem in the cluster's files. All nodes report it, and it is shown once.
func configSymptom(code Code) symptom {
	report := func(c Code) func(*Facts) {
		return func(f *Facts) {
			for i := range f.Nodes {
				f.Nodes[i].Settings = []Issue{{Code: c, Text: "jobs.cfg: ignored"}}
			}
		}
	}
	return symptom{code, report(code), "", "jobs.cfg: ignored", report("of-a-later-release")}
}

func symptoms() []symptom {
	return slices.Concat(clusterSymptoms(), crossNodeSymptoms(), machineSymptoms(), guestSymptoms(), haSymptoms())
}

func clusterSymptoms() []symptom {
	cluster := func(change func(c *Cluster)) func(*Facts) { return func(f *Facts) { change(f.Cluster) } }
	return []symptom{
		{
			GuestTwice, cluster(func(c *Cluster) { c.Alarms = []string{"vm:100: on n1 and n2"} }), "",
			"vm:100: on n1 and n2",
			cluster(func(c *Cluster) { c.Alarms = []string{} }),
		},
		reportedSymptom(NotificationsFail),
		reportedSymptom(ConfigUnreadable), reportedSymptom(RuleIdle), reportedSymptom(HeartbeatsOff),
		reportedSymptom(HeartbeatsMissing),
		reportedSymptom(GuestsOrphaned),
		nodeSymptom(HeartbeatLinkDown), nodeSymptom(HeartbeatRejected), nodeSymptom(MigrationNetwork),
		configSymptom(SettingIgnored), configSymptom(BackupsIgnored), configSymptom(BackupFails),
		configSymptom(SSHKeyInvalid),
		{
			NotChecked, cluster(func(c *Cluster) {
				c.Unchecked = []Unchecked{{What: "replication", Why: "no answer"}}
			}), "", "replication: no answer",
			cluster(func(c *Cluster) { c.Unchecked = []Unchecked{} }),
		},
		{
			NoQuorum, cluster(func(c *Cluster) { c.Quorate, c.Online = false, 1 }), "",
			"1 of 3 votes present, 2 required",
			cluster(func(c *Cluster) { c.Online = 2 }),
		},
		{
			VotesTight, cluster(func(c *Cluster) { c.Online = 2 }), "", "2 of 3 votes present, 2 required",
			cluster(func(c *Cluster) { c.Votes, c.Online, c.Quorum = 1, 1, 1 }),
		},
		{
			NoCapacity, cluster(func(c *Cluster) {
				c.Tolerance = &Tolerance{Wanted: 1, Failed: []string{"n1"}, Unplaceable: []string{"vm:100", "vm:101"}}
			}), "",
			"without n1, no node can take vm:100 and vm:101",
			cluster(func(c *Cluster) {
				c.Tolerance = &Tolerance{Nodes: 1, Failed: []string{"n1", "n2"}, Unplaceable: []string{"vm:100"}}
			}),
		},
		{
			NoCapacity, cluster(func(c *Cluster) { c.Tolerance.Wanted = 2 }), "",
			"tolerated node failures: 1, but failures-to-tolerate is 2",
			cluster(func(c *Cluster) { c.Tolerance.Wanted, c.Tolerance.More = 2, true }),
		},
		{
			NodeOff, func(f *Facts) {
				f.Cluster.Members[2].Online, f.Cluster.Members[2].SinceSeen, f.Nodes = false, 1500*time.Millisecond,
					f.Nodes[:2]
			}, "n3",
			"last seen 2s ago", func(f *Facts) { f.Nodes = f.Nodes[:2] },
		},
		{
			NodeUnresponsive, func(f *Facts) { f.Nodes = f.Nodes[:2] }, "n3", "",
			func(f *Facts) { f.Cluster.Members[2].Online, f.Nodes = false, f.Nodes[:2] },
		},
		{
			NodeNoLease, cluster(func(c *Cluster) { c.Members[2].Online = false }), "n3", "",
			func(f *Facts) { f.Cluster.Members[2].Online, f.Nodes[2].Store = false, &Issue{Code: StoreDamaged} },
		},
		{
			VoterLeaving, cluster(func(c *Cluster) { c.Departing = []string{"n4"} }), "n4", "",
			cluster(func(c *Cluster) { c.Departing = []string{} }),
		},
		{
			StoreSyncing, cluster(func(c *Cluster) { c.Members[2].AwaitsVote = true }), "n3", "",
			func(f *Facts) { f.Cluster.Members[2].AwaitsVote, f.Nodes = true, f.Nodes[:2] },
		},
		{
			NodeQuarantined, cluster(func(c *Cluster) { c.Members[1].Quarantine = "too many missed heartbeats" }), "n2",
			"too many missed heartbeats",
			func(f *Facts) {
				f.Cluster.Members[1].Quarantine, f.Cluster.Members[1].Online = "too many missed heartbeats", false
			},
		},
		{
			VersionsDiffer, cluster(func(c *Cluster) { c.Members[1].Version = "1.1" }), "",
			"1.0 on n1 and n3 and 1.1 on n2",
			cluster(func(c *Cluster) { c.Members[1].Version = "" }),
		},
		{
			QEMUsDiffer, cluster(func(c *Cluster) { c.Members[1].QEMU = "8.2" }), "", "10.0 on n1 and n3 and 8.2 on n2",
			cluster(func(c *Cluster) { c.Members[1].QEMU = "" }),
		},
		{
			BMCFails, cluster(func(c *Cluster) { c.Fencing[0].Grade, c.Fencing[0].Reason = "worthless", "no answer" }),
			"n1", "ipmi: n1: no answer",
			cluster(func(c *Cluster) { c.Fencing[0].Grade = "untried" }),
		},
		{
			BMCUntested, cluster(func(c *Cluster) { c.Fencing[0].Grade = "untried" }), "n1", "ipmi: n1",
			cluster(func(c *Cluster) { c.Fencing[0].Grade = "unidentified" }),
		},
		{
			FencingNone, cluster(func(c *Cluster) { c.Members[0].NoFencing, c.Members[2].NoFencing = true, true }),
			"n1 n3", "",
			cluster(func(c *Cluster) { c.Members = c.Members[:1]; c.Members[0].NoFencing = true }),
		},
		{
			ReplicationLate, cluster(func(c *Cluster) { c.Jobs[0].Due = now().Add(-maxSyncDelay - time.Second) }), "n1",
			"job 100-0 to n2: the sync was due at 2026-03-01 11:49 UTC; last synced at 2026-03-01 11:00 UTC",
			cluster(func(c *Cluster) { c.Jobs[0].Due = time.Time{} }),
		},
		{
			ReplicationLate, cluster(func(c *Cluster) {
				c.Jobs[0].Failed, c.Jobs[0].Synced = "n2 does not answer", time.Time{}
			}), "n1",
			"job 100-0 to n2: n2 does not answer; never synced", cluster(func(c *Cluster) { c.Jobs = nil }),
		},
		{
			ReplicaStale, cluster(func(c *Cluster) {
				c.Replicas = []Replica{{Job: "101-0", From: "n1", To: "n2", Status: "syncing"}}
			}), "n1", "job 101-0 to n2 is syncing; it has no complete copy yet",
			cluster(func(c *Cluster) { c.Replicas = nil }),
		},
		{
			ReplicaPaused, cluster(func(c *Cluster) {
				c.Replicas = []Replica{{
					Job: "101-0", From: "n1", To: "n2", Status: "stale", Since: now(), Cause: "no space", Paused: true,
				}}
			}), "n1", "job 101-0 to n2 is stale: no space; last in sync at 2026-03-01 12:00 UTC",
			cluster(func(c *Cluster) { c.Replicas = nil }),
		},
		{
			GuestAddressTwice, cluster(func(c *Cluster) {
				c.Problems = []Issue{{Code: GuestAddressTwice, Text: "guests 140, 141 use 10.0.0.7"}}
			}), "", "guests 140, 141 use 10.0.0.7",
			cluster(func(c *Cluster) { c.Problems = nil }),
		},
		{
			ReplicationObsolete, cluster(func(c *Cluster) {
				c.Jobs[0].Obsolete, c.Jobs[0].Failed = true, "there is nothing to replicate"
			}), "n1", "job 100-0 to n2",
			cluster(func(c *Cluster) { c.Jobs = nil }),
		},
	}
}

// reportedSymptom is a problem that another component has found.
func reportedSymptom(c Code) symptom {
	return symptom{c, func(f *Facts) { f.Cluster.Problems = []Issue{{c, "line 3"}} }, "", "line 3", func(f *Facts) {
		f.Cluster.Problems = []Issue{}
	}}
}

func nodeSymptom(code Code) symptom {
	report := func(c Code) func(*Facts) { return onFirstNode(func(n *Node) { n.Issues = []Issue{{c, "details"}} }) }
	return symptom{code, report(code), "n1", "details", report("of-a-later-release")}
}

func storeSymptom(c Code) symptom {
	return symptom{
		c, onFirstNode(func(n *Node) { n.Store = &Issue{c, "details"} }), "n1", "details", onFirstNode(func(*Node) {}),
	}
}

// crossNodeSymptoms are visible only across several nodes.
func crossNodeSymptoms() []symptom {
	// between changes the paths in the cluster network between n3 and all others.
	between := func(change func(p *Path)) func(*Facts) {
		return func(f *Facts) {
			for i, n := range f.Nodes {
				for j, p := range n.Paths {
					if p.Network == ClusterNetwork && (n.Name == "n3" || p.To == "n3") {
						change(&f.Nodes[i].Paths[j])
					}
				}
			}
		}
	}
	ahead := func(d time.Duration) func(*Facts) {
		return onFirstNode(func(n *Node) { n.Offsets[1].Ahead = d })
	}
	return []symptom{
		{
			ClocksApart, ahead(-3 * time.Second), "n3", "the clock of n3 is 3s behind that of n1 and n2",
			ahead(maxClockSkew),
		},
		{
			PathDown, between(func(p *Path) { *p = Path{To: p.To, Network: p.Network, MTU: 9000, Lost: true} }), "n3",
			"between n3 and n1 and n2 on the cluster network",
			between(func(*Path) {}),
		},
		{
			PathMTU, between(func(p *Path) { p.LargestReply = 1500 }), "n3",
			"between n3 and n1 and n2 on the cluster network: packets of 9000 bytes are dropped, " +
				"packets of 1500 bytes arrive",
			between(func(p *Path) { p.MTU, p.LargestReply = 1500, 1500 }),
		},
		{
			PathSlow, between(func(p *Path) { p.RoundTrip = 25 * time.Millisecond }), "n3",
			"between n3 and n1 and n2 on the cluster network: 25ms round trip",
			between(func(p *Path) { p.RoundTrip = slowPath }),
		},
	}
}

func machineSymptoms() []symptom {
	address := func(change func(a *Address)) func(*Facts) {
		return onFirstNode(func(n *Node) { change(&n.Addresses[1]) })
	}
	disk := func(change func(d *Disk)) func(*Facts) { return onFirstNode(func(n *Node) { change(&n.Disks[0]) }) }
	certificate := func(change func(c *Certificate)) func(*Facts) {
		return onFirstNode(func(n *Node) { change(&n.Certificates[0]) })
	}
	return []symptom{
		{AgentDown, onFirstNode(func(n *Node) { n.Agent = false }), "n1", "", onFirstNode(func(*Node) {})},
		storeSymptom(StoreDamaged), storeSymptom(StoreNoSpace), storeSymptom(StoreFull),
		{
			AgentStarting, onFirstNode(func(n *Node) { n.Starting = true }), "n1", "",
			onFirstNode(func(n *Node) { n.Agent, n.Starting = false, true }),
		},
		{
			NoCluster, onFirstNode(func(n *Node) { n.Member = false }), "n1", "",
			onFirstNode(func(n *Node) { n.Agent, n.Member = false, false }),
		},
		{
			NotChecked, onFirstNode(func(n *Node) { n.Unchecked = []Unchecked{{"the clock", "no answer"}} }), "n1",
			"the clock: no answer",
			onFirstNode(func(n *Node) { n.Unchecked = []Unchecked{} }),
		},
		{
			ClockUnsynchronized, onFirstNode(func(n *Node) {
				n.Clock.Synchronized, n.Clock.Status = false, "not synchronised"
			}), "n1", "chrony reports: not synchronised",
			onFirstNode(func(n *Node) { n.Clock = nil }),
		},
		{
			NameWrong, onFirstNode(func(n *Node) {
				n.Names = append(n.Names, Name{"n2", []string{"127.0.1.1", "10.0.1.2"}, []string{"10.0.1.2"}})
			}), "n1",
			"n2 resolves to 127.0.1.1; the node has 10.0.1.2",
			onFirstNode(func(n *Node) { n.Names = append(n.Names, Name{"n2", nil, []string{"10.0.1.2"}}) }),
		},
		{
			DNSUnresponsive, onFirstNode(func(n *Node) { n.DNSError = "no answer" }), "n1", "no answer",
			onFirstNode(func(n *Node) { n.Names = nil }),
		},
		{
			AddressMissing, address(func(a *Address) { *a = Address{Network: a.Network, Address: a.Address} }), "n1",
			"10.0.2.1 (cluster network) is not assigned to any interface", address(func(a *Address) { a.Subnet = "" }),
		},
		{
			AddressTwice, address(func(a *Address) { a.DuplicateMAC = "02:00:00:00:00:01" }), "n1",
			"10.0.2.1 is also used by the machine with MAC address 02:00:00:00:00:01",
			address(func(a *Address) { a.DuplicateMAC = "" }),
		},
		{
			LinkDown, address(func(a *Address) { a.Up = false }), "n1", "eth1 (cluster network)",
			address(func(a *Address) { a.Interface = "" }),
		},
		{
			OneNetwork, address(func(a *Address) { a.Subnet = "10.0.1.0/24" }), "n1", "both are in 10.0.1.0/24",
			onFirstNode(func(n *Node) { n.Addresses[0].Subnet, n.Addresses[1].Subnet = "", "" }),
		},
		{
			OneNetwork, address(func(a *Address) { a.Interface = "vmbr0" }), "n1", "both are on vmbr0",
			onFirstNode(func(n *Node) { n.Addresses[0].Interface, n.Addresses[1].Interface = "", "" }),
		},
		{
			DiskFails, disk(func(d *Disk) { d.Failed = "input/output error" }), "n1",
			"/var/lib/sauh: input/output error", disk(func(d *Disk) { d.Took = 0 }),
		},
		{
			DiskFull, disk(func(d *Disk) { d.Available = 2 << 30 }), "n1", "/var/lib/sauh: 2.0 GiB of 100.0 GiB free",
			disk(func(d *Disk) { d.Available = 4 << 30 }),
		},
		{
			DiskFull, disk(func(d *Disk) { d.Total, d.Available = 1<<30, 200<<20 }), "n1",
			"/var/lib/sauh: 200.0 MiB of 1.0 GiB free", disk(func(d *Disk) {
				d.Total, d.Available = 1<<30, minStateSpace
			}),
		},
		{
			DiskFilling, disk(func(d *Disk) { d.Available = 9 << 30 }), "n1",
			"/var/lib/sauh: 9.0 GiB of 100.0 GiB free", disk(func(d *Disk) { d.Available = 10 << 30 }),
		},
		{
			DiskSlow, disk(func(d *Disk) { d.Took = 123456 * time.Microsecond }), "n1",
			"/var/lib/sauh: 120ms per block", disk(func(d *Disk) { d.Took = slowDisk }),
		},
		{
			CertificateBad, certificate(func(c *Certificate) { c.Invalid = "not of this CA" }), "n1",
			"node.pem: not of this CA", certificate(func(*Certificate) {}),
		},
		{
			CertificateAging, certificate(func(c *Certificate) { c.Expires = now().Add(24 * time.Hour) }), "n1",
			"node.pem: expires on 2026-03-02",
			certificate(func(c *Certificate) { c.Expires = now().Add(certExpiryWarning) }),
		},
		{
			CustomCertBad, certificate(func(c *Certificate) { c.Custom, c.Expires = true, now() }), "n1",
			"node.pem: expired on 2026-03-01",
			certificate(func(c *Certificate) { c.Invalid = "not of this CA" }),
		},
		{
			CustomCertAging, certificate(func(c *Certificate) { c.Custom, c.Expires = true, now().Add(24*time.Hour) }),
			"n1", "node.pem: expires on 2026-03-02",
			certificate(func(c *Certificate) { c.Custom, c.Expires = true, now().Add(customCertExpiryWarning) }),
		},
	}
}

// guestSymptoms concern what guests need from a node, such as QEMU and the guard (the node's self-fencing daemon).
func guestSymptoms() []symptom {
	return []symptom{
		{
			StorageLost, onFirstNode(func(n *Node) {
				n.Storages[0] = Storage{Name: "nas", Failed: "not mounted", Total: 100}
			}), "n1", "nas: not mounted",
			onFirstNode(func(n *Node) { n.Storages = nil }),
		},
		{
			CephFails, onFirstNode(func(n *Node) { n.Ceph = &Ceph{Reasons: []string{"no monitor answers"}} }), "n1",
			"no monitor answers",
			onFirstNode(func(n *Node) { n.Ceph = &Ceph{Health: "HEALTH_WARN"} }),
		},
		{
			CephFilling, onFirstNode(func(n *Node) {
				n.Ceph = &Ceph{Health: "HEALTH_WARN", SpaceWarnings: []string{"1 nearfull osd(s)"}}
			}), "n1", "1 nearfull osd(s)",
			onFirstNode(func(n *Node) { n.Ceph = &Ceph{Health: "HEALTH_WARN", Reasons: []string{"1 osds down"}} }),
		},
		{
			CephWarns, onFirstNode(func(n *Node) {
				n.Ceph = &Ceph{Health: "HEALTH_WARN", Reasons: []string{"1 osds down", "noout is set"}}
			}), "n1",
			"1 osds down; noout is set", onFirstNode(func(n *Node) { n.Ceph = &Ceph{Health: "HEALTH_OK"} }),
		},
		{
			OtherGeneration, onFirstNode(func(n *Node) { n.OtherGenerationNodes = []string{"n3"} }), "n1", "node n3",
			onFirstNode(func(*Node) {}),
		},
		{
			NodeLost, func(f *Facts) {
				f.Cluster.Members[2].Online, f.Cluster.Members[2].Lost, f.Nodes = false, true, f.Nodes[:2]
			}, "n3", "", func(f *Facts) { f.Cluster.Members[2].Online, f.Nodes = false, f.Nodes[:2] },
		},
		{
			FirewallFailed, onFirstNode(func(n *Node) { n.Firewall = "no nft" }), "n1", "no nft",
			onFirstNode(func(*Node) {}),
		},
		{
			NetworkFailed, onFirstNode(func(n *Node) { n.Networks = []string{"no dnsmasq"} }), "n1", "no dnsmasq",
			onFirstNode(func(*Node) {}),
		},
		{
			GuestsCutOff, onFirstNode(func(n *Node) { n.NoUplink = "vmbr0: no carrier" }), "n1", "vmbr0: no carrier",
			onFirstNode(func(*Node) {}),
		},
		{
			QEMUMissing, onFirstNode(func(n *Node) { n.QEMU = &QEMU{Reason: "no such program"} }), "n1",
			"no such program",
			onFirstNode(func(n *Node) { n.QEMU.Accel = "tcg" }),
		},
		{
			QEMUDefect, onFirstNode(func(n *Node) { n.AddGuestQEMU(100, qemubug.Parse("10.0.2")) }), "n1",
			"guest 100: still on QEMU 10.0.2", onFirstNode(func(n *Node) {
				n.AddGuestQEMU(100, qemubug.Parse("10.0.13"))
			}),
		},
		{
			QEMUWorkaround, onFirstNode(func(n *Node) { n.AddDefect(100, QEMUWorkaround, "no I/O thread") }), "n1",
			"guest 100: no I/O thread", onFirstNode(func(*Node) {}),
		},
		{
			QEMUOld, onFirstNode(func(n *Node) { n.QEMU.Version = "10.0.2" }), "n1",
			qemubug.Parse("10.0.2").Check().Error(),
			onFirstNode(func(n *Node) { n.QEMU.Version = "10.0.11" }),
		},
		{
			KVMMissing, onFirstNode(func(n *Node) { n.QEMU.Accel, n.QEMU.Reason = "tcg", "there is no /dev/kvm" }),
			"n1",
			"there is no /dev/kvm",
			onFirstNode(func(n *Node) { n.QEMU = nil }),
		},
		{
			KVMUndecided, onFirstNode(func(n *Node) {
				n.QEMU.Accel, n.QEMU.Undecided, n.QEMU.Reason = "", true, "slow"
			}),
			"n1", "slow",
			onFirstNode(func(*Node) {}),
		},
		{
			VhostMissing, onFirstNode(func(n *Node) { n.QEMU.Vhost = &Vhost{0, 509} }), "n1", "",
			onFirstNode(func(*Node) {}),
		},
		{
			VhostRegions, onFirstNode(func(n *Node) { n.QEMU.Vhost = &Vhost{64, 509} }), "n1", "max_mem_regions is 64",
			onFirstNode(func(n *Node) { n.QEMU.Vhost = &Vhost{509, 509} }),
		},
		{
			GuestIOHeld, onFirstNode(func(n *Node) {
				n.DiskFaults = []Defect{{Issue{GuestIOHeld, "mp0"}, []model.VMID{200}}}
			}),
			"n1", "guest 200: mp0", onFirstNode(func(*Node) {}),
		},
		{
			GuestReadOnly, onFirstNode(func(n *Node) {
				n.DiskFaults = []Defect{{Issue{GuestReadOnly, "mp1"}, []model.VMID{200}}}
			}),
			"n1", "guest 200: mp1", onFirstNode(func(*Node) {}),
		},
		{
			DiskSetAside,
			onFirstNode(func(n *Node) { n.SetAside = []Volume{{"tank:vm-100-lost-7-disk-0", 8 << 30, 4 << 20}} }), "n1",
			"tank:vm-100-lost-7-disk-0 (8.0 GiB, uses 4.0 MiB); " +
				"'sauh storage free tank:vm-100-lost-7-disk-0 --node n1' deletes it",
			onFirstNode(func(n *Node) { n.SetAside = nil }),
		},
		{
			KSMMissing, onFirstNode(func(n *Node) { n.KSM.Available = false }), "n1", "",
			onFirstNode(func(n *Node) { n.KSM = nil }),
		},
		{
			ContainersFail, onFirstNode(func(n *Node) { n.Containers = &Containers{Total: 1, Missing: "no LXC"} }),
			"n1",
			"no LXC",
			onFirstNode(func(n *Node) { n.Containers = &Containers{Total: 1} }),
		},
		{
			LXCMissing, onFirstNode(func(n *Node) { n.Containers = &Containers{Missing: "no LXC"} }), "n1", "no LXC",
			onFirstNode(func(*Node) {}),
		},
		{
			AppArmorMissing, onFirstNode(func(n *Node) { n.Containers = &Containers{Count: 1, Total: 1} }), "n1", "",
			onFirstNode(func(n *Node) { n.Containers = &Containers{Count: 1, Total: 1, AppArmor: true} }),
		},
		{LVMUnfiltered, onFirstNode(func(n *Node) { n.LVMUnfiltered = true }), "n1", "", onFirstNode(func(*Node) {})},
		{
			GuardDown, onFirstNode(func(n *Node) { n.Guard = &Guard{} }), "n1", "",
			onFirstNode(func(n *Node) { n.Guard = nil }),
		},
		{
			GuardWeak, onFirstNode(func(n *Node) { n.Guard.Weak = []string{"it is not locked into memory"} }), "n1",
			"it is not locked into memory", onFirstNode(func(*Node) {}),
		},
		{
			GuardResets,
			onFirstNode(func(n *Node) {
				n.Guard.CannotBlock, n.Storages = "no BPF", []Storage{{Name: "ceph", NeedsBlock: true}}
			}),
			"n1", "no BPF",
			onFirstNode(func(n *Node) { n.Guard.CannotBlock, n.Storages = "no BPF", []Storage{{Name: "local"}} }),
		},
		{
			WatchdogNone, onFirstNode(func(n *Node) { n.Guard.Grade = "none" }), "n1", "",
			onFirstNode(func(n *Node) { n.Guard.Grade = "software" }),
		},
		{
			WatchdogSoft, onFirstNode(func(n *Node) { n.Guard.Grade = "software" }), "n1", "",
			onFirstNode(func(n *Node) { n.Guard.Grade = "hardware" }),
		},
	}
}

func find(all []Finding, c Code) *Finding {
	if i := slices.IndexFunc(all, func(f Finding) bool { return f.Code == c }); i >= 0 {
		return &all[i]
	}
	return nil
}

func TestHealthyClusterHasNoFindings(t *testing.T) {
	if got := Evaluate(healthyCluster()); len(got) > 0 {
		t.Errorf("%+v", got)
	}
}

func TestEachProblemIsFoundOnlyWhenPresent(t *testing.T) {
	for _, s := range symptoms() {
		t.Run(string(s.code), func(t *testing.T) {
			faulty, harmless := healthyCluster(), healthyCluster()
			s.faulty(&faulty)
			s.harmless(&harmless)
			got := find(Evaluate(faulty), s.code)
			if got == nil {
				t.Fatalf("problem not found; findings: %+v", Evaluate(faulty))
			}
			if diff := cmp.Diff([]string{s.nodes, s.reason}, []string{
				strings.Join(got.Nodes, " "), got.Reason,
			}); diff != "" {
				t.Error(diff)
			}
			if got := find(Evaluate(harmless), s.code); got != nil {
				t.Errorf("false positive: %+v", got)
			}
		})
	}
}

func TestEveryProblemHasSymptom(t *testing.T) {
	seen := map[Code]bool{}
	for _, p := range Problems() {
		if seen[p.Code] {
			t.Errorf("%s is in the table twice", p.Code)
		}
		seen[p.Code] = true
		if !slices.ContainsFunc(symptoms(), func(s symptom) bool { return s.code == p.Code }) {
			t.Errorf("no test covers %s", p.Code)
		}
		if p.Severity.rank() < 0 || !strings.HasSuffix(p.Summary, ".") || !strings.HasSuffix(p.Remedy, ".") {
			t.Errorf("%s needs a severity, a description and a remedy: %+v", p.Code, p)
		}
	}
}

func TestFindingsAreMergedAndSortedBySeverity(t *testing.T) {
	f := healthyCluster()
	for i := range f.Nodes {
		f.Nodes[i].Guard.Grade = "none"
		f.Nodes[i].KSM.Available = false
	}
	f.Nodes[1].Guard = &Guard{}
	var got []string
	for _, x := range Evaluate(f) {
		got = append(got, string(x.Severity)+" "+string(x.Code)+" "+strings.Join(x.Nodes, ","))
	}
	want := []string{"error guard-down n2", "warning watchdog-none n1,n3", "note ksm-missing n1,n2,n3"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if w := Worst(Evaluate(f)); w != Error {
		t.Errorf("worst severity = %s", w)
	}
	if w := Worst(nil); w != Note {
		t.Errorf("worst severity without findings = %s", w)
	}
}

func TestRemedyDependsOnClusterState(t *testing.T) {
	for name, c := range map[string]struct {
		change    func(*Facts)
		code      Code
		want, not string
	}{
		"an offline node cannot be removed without quorum": {func(f *Facts) {
			f.Cluster.Quorate, f.Cluster.Members[2].Online, f.Nodes = false, false, f.Nodes[:2]
		}, NodeOff, "sauh cluster recover", "sauh cluster remove"},
		"three nodes need no witness": {func(f *Facts) { f.Cluster.Online = 2 }, VotesTight, "back online", "witness"},
		"a removed node joins again": {onFirstNode(func(n *Node) {
			n.Member, n.Former = false, "was removed from cluster demo"
		}), NoCluster, "sauh cluster join", "sauh cluster create"},
	} {
		f := healthyCluster()
		c.change(&f)
		if got := find(Evaluate(f), c.code); got == nil || !strings.Contains(got.Remedy, c.want) ||
			strings.Contains(got.Remedy, c.not) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

package doctor

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/core/units"
)

// Thresholds of findings.
const (
	// maxClockSkew is the offset at which logs of different nodes can no longer be correlated. chrony stays within a
	// thousandth of it; a node whose clock is off by 2 s may not join.
	maxClockSkew = 500 * time.Millisecond
	// slowPath is a tenth of the heartbeat interval of the store (the cluster's etcd).
	slowPath = 10 * time.Millisecond
	// slowDisk is the log latency that etcd recommends, plus a margin for a busy disk.
	slowDisk = 25 * time.Millisecond
	// maxSyncDelay is how long a replication job may wait for earlier jobs.
	maxSyncDelay = 10 * time.Minute
	// certExpiryWarning is how long before its expiry a node certificate is reported. It leaves enough time for a
	// planned absence of the node.
	certExpiryWarning = 60 * 24 * time.Hour
	// customCertExpiryWarning is the same for a custom certificate. It is short, so that an ACME client, which renews
	// when a third of the lifetime is left, has had its chance.
	customCertExpiryWarning = 10 * 24 * time.Hour
)

// The fractions of free space below which a disk counts as filling or full. minStateSpace is the least that the store
// needs: its log has segments of 64 MiB, and one is preallocated.
const (
	fillingShare  = 0.10
	fullShare     = 0.03
	minStateSpace = 256 << 20
)

// Evaluate returns the findings, the most severe first. It returns nil if there are none, not even notes.
func Evaluate(f Facts) []Finding {
	var out findings
	if f.Cluster != nil {
		out.cluster(*f.Cluster, f.Nodes)
		out.replicationJobs(f.Cluster.Jobs, f.Now)
		out.replicas(f.Cluster.Replicas)
	}
	out.clocks(f.Nodes)
	out.paths(f.Nodes)
	out.defects(f.Nodes)
	for _, n := range f.Nodes {
		out.node(n)
		out.network(n)
		out.disks(n)
		out.guests(n)
		out.setAsideDisks(n)
		out.certificates(n, f.Now)
	}
	if len(f.Nodes) > 0 && !slices.ContainsFunc(f.Nodes, func(n Node) bool { return !n.Lab }) {
		out.downgradeForLab()
	}
	return out.sorted()
}

// downgradeForLab turns into notes the warnings about features that the nodes of a lab (a simulated cluster on one
// host) cannot have.
func (f findings) downgradeForLab() {
	expectedInLab := []Code{ClockUnsynchronized, DNSUnresponsive, KVMMissing, VhostMissing, GuardWeak, AppArmorMissing}
	for i := range f {
		if slices.Contains(expectedInLab, f[i].Code) {
			f[i].Severity, f[i].Remedy = Note, "This is usual in a lab, and needs no action there."
		}
	}
}

func (f *findings) node(n Node) {
	switch {
	case !n.Agent:
		f.add(n.Name, AgentDown, "")
	case n.Starting:
		f.add(n.Name, AgentStarting, "")
	case !n.Member && n.Former != "":
		f.add(n.Name, NoCluster, "it %s", n.Former)
		f.setRemedy(NoCluster, "Run 'sauh cluster key' on a node of that cluster, and 'sauh cluster join KEY' here.")
	case !n.Member:
		f.add(n.Name, NoCluster, "")
	}
	if n.Store != nil {
		f.add(n.Name, n.Store.Code, "%s", n.Store.Text)
	}
	for _, d := range n.DiskFaults {
		if d.Code.known() {
			f.add(n.Name, d.Code, "%s: %s", nameGuests(d.Guests), d.Text)
		}
	}
	for _, c := range n.Settings {
		if c.Code.known() {
			f.add("", c.Code, "%s", c.Text)
		}
	}
	for _, c := range n.Issues {
		if c.Code.known() {
			f.add(n.Name, c.Code, "%s", c.Text)
		}
	}
	for _, u := range n.Unchecked {
		f.add(n.Name, NotChecked, "%s: %s", u.What, u.Why)
	}
	if n.Clock != nil && !n.Clock.Synchronized {
		f.add(n.Name, ClockUnsynchronized, "%s reports: %s", n.Clock.By, n.Clock.Status)
	}
	for _, name := range n.Names {
		if wrong := foreignAddresses(n.Name, name); len(wrong) > 0 {
			f.add(n.Name, NameWrong, "%s resolves to %s; the node has %s",
				name.Name, enumerate(wrong), enumerate(name.Known))
		}
	}
	if n.DNSError != "" {
		f.add(n.Name, DNSUnresponsive, "%s", n.DNSError)
	}
}

// foreignAddresses returns the addresses that a name resolves to on a node, but that the named node does not have. A
// machine's own name may resolve to a loopback address: Debian's installer writes 127.0.1.1.
func foreignAddresses(node string, n Name) []string {
	return slices.DeleteFunc(slices.Clone(n.Resolved), func(s string) bool {
		a, err := netip.ParseAddr(s)
		return slices.Contains(n.Known, s) || err == nil && a.IsLoopback() && n.Name == node
	})
}

func (f *findings) network(n Node) {
	for i, a := range n.Addresses {
		switch {
		case a.Interface == "":
			f.add(n.Name, AddressMissing, "%s (%s network) is not assigned to any interface", a.Address, a.Network)
			continue
		case !a.Up:
			f.add(n.Name, LinkDown, "%s (%s network)", a.Interface, a.Network)
		}
		if a.DuplicateMAC != "" {
			f.add(n.Name, AddressTwice, "%s is also used by the machine with MAC address %s", a.Address, a.DuplicateMAC)
		}
		for _, b := range n.Addresses[:i] {
			switch {
			case a.Interface == b.Interface:
				f.add(n.Name, OneNetwork, "both are on %s", a.Interface)
			case a.Subnet == b.Subnet && a.Subnet != "":
				f.add(n.Name, OneNetwork, "both are in %s", a.Subnet)
			}
		}
	}
	if n.NoUplink != "" {
		f.add(n.Name, GuestsCutOff, "%s", n.NoUplink)
	}
	for _, rival := range n.OtherGenerationNodes {
		f.add(n.Name, OtherGeneration, "node %s", rival)
	}
	for _, failure := range n.Networks {
		f.add(n.Name, NetworkFailed, "%s", failure)
	}
	if n.Firewall != "" {
		f.add(n.Name, FirewallFailed, "%s", n.Firewall)
	}
}

func (f *findings) disks(n Node) {
	for _, d := range n.Disks {
		if d.Failed != "" {
			f.add(n.Name, DiskFails, "%s: %s", d.Name, d.Failed)
		}
		f.space(n.Name, d.Name, d.Available, d.Total, minStateSpace)
		f.latency(n.Name, d.Name, d.Took)
	}
	for _, s := range n.Storages {
		name := "storage " + s.Name
		if s.Failed != "" {
			f.add(n.Name, StorageLost, "%s: %s", s.Name, s.Failed)
			continue
		}
		f.space(n.Name, name, s.Available, s.Total, 0)
		f.latency(n.Name, name, s.Took)
	}
	if c := n.Ceph; c != nil {
		if len(c.SpaceWarnings) > 0 {
			f.add(n.Name, CephFilling, "%s", strings.Join(c.SpaceWarnings, "; "))
		}
		switch c.Health {
		case "HEALTH_OK":
		case "HEALTH_WARN":
			f.add(n.Name, CephWarns, "%s", strings.Join(c.Reasons, "; "))
		default:
			f.add(n.Name, CephFails, "%s", strings.Join(c.Reasons, "; "))
		}
	}
}

// space checks the free space of a disk that requires at least need bytes.
func (f *findings) space(node, name string, left, total, need int64) {
	if total == 0 {
		return
	}
	c, share := DiskFilling, float64(left)/float64(total)
	switch {
	case share < fullShare || left < need:
		c = DiskFull
	case share >= fillingShare:
		return
	}
	f.add(node, c, "%s: %s of %s free", name, units.FormatBytes(left), units.FormatBytes(total))
}

func (f *findings) latency(node, name string, took time.Duration) {
	if took > slowDisk {
		f.add(node, DiskSlow, "%s: %s per block", name, round(took))
	}
}

func (f *findings) guests(n Node) {
	if q := n.QEMU; q != nil {
		switch unsupported := qemubug.Parse(q.Version).Check(); {
		case q.Version != "" && unsupported != nil:
			f.add(n.Name, QEMUOld, "%v", unsupported)
		case q.Undecided:
			f.add(n.Name, KVMUndecided, "%s", q.Reason)
		case q.Version == "" || q.Accel == "":
			f.add(n.Name, QEMUMissing, "%s", q.Reason)
		case q.Accel != "kvm":
			f.add(n.Name, KVMMissing, "%s", q.Reason)
		}
		if v := q.Vhost; v != nil && v.Regions == 0 {
			f.add(n.Name, VhostMissing, "")
		} else if v != nil && v.Regions < v.Wanted {
			f.add(n.Name, VhostRegions, "max_mem_regions is %d", v.Regions)
		}
	}
	if n.KSM != nil && !n.KSM.Available {
		f.add(n.Name, KSMMissing, "")
	}
	switch c := n.Containers; {
	case c == nil:
	case c.Missing != "" && c.Total > 0:
		f.add(n.Name, ContainersFail, "%s", c.Missing)
	case c.Missing != "":
		f.add(n.Name, LXCMissing, "%s", c.Missing)
	case !c.AppArmor && c.Count > 0:
		f.add(n.Name, AppArmorMissing, "")
	}
	if n.LVMUnfiltered {
		f.add(n.Name, LVMUnfiltered, "")
	}
	if g := n.Guard; g != nil {
		f.guard(n.Name, *g)
		if g.CannotBlock != "" && slices.ContainsFunc(n.Storages, func(s Storage) bool { return s.NeedsBlock }) {
			f.add(n.Name, GuardResets, "%s", g.CannotBlock)
		}
	}
}

func (f *findings) guard(node string, g Guard) {
	switch {
	case !g.Responds:
		f.add(node, GuardDown, "")
	case g.Grade == "none":
		f.add(node, WatchdogNone, "")
	case g.Grade == "software":
		f.add(node, WatchdogSoft, "")
	}
	for _, w := range g.Weak {
		f.add(node, GuardWeak, "%s", w)
	}
}

func (f *findings) certificates(n Node, now time.Time) {
	for _, c := range n.Certificates {
		bad, aging, warnWithin := CertificateBad, CertificateAging, certExpiryWarning
		if c.Custom {
			bad, aging, warnWithin = CustomCertBad, CustomCertAging, customCertExpiryWarning
		}
		switch left, day := c.Expires.Sub(now), c.Expires.UTC().Format("2006-01-02"); {
		case c.Invalid != "":
			f.add(n.Name, bad, "%s: %s", c.Name, c.Invalid)
		case c.Custom && left <= 0:
			f.add(n.Name, bad, "%s: expired on %s", c.Name, day)
		case left < warnWithin:
			f.add(n.Name, aging, "%s: expires on %s", c.Name, day)
		}
	}
}

// round rounds to two significant digits.
func round(d time.Duration) time.Duration {
	for unit := time.Second; unit > time.Microsecond; unit /= 10 {
		if d >= unit {
			return d.Round(unit / 10)
		}
	}
	return d
}

// enumerate joins words as in a sentence: "n1, n2 and n3".
func enumerate(list []string) string {
	if len(list) < 2 {
		return strings.Join(list, "")
	}
	last := len(list) - 1
	return strings.Join(list[:last], ", ") + " and " + list[last]
}

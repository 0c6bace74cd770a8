package demotest

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/netip"
	"path/filepath"
	"strings"
	"testing/fstest"
	"time"

	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/runtime/hardware"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// HostPassword is the password of every user of the node's operating system.
const HostPassword = "of the host"

// replaceHost gives the node a machine of its own, so that no request reads or changes the one that runs the test.
func (n *Node) replaceHost() {
	m, b, root := n.Member, &n.Backend, filepath.Join(n.Paths.State, "root")
	n.issueCertificate()
	n.Agent.Opts.Version = model.Version{Version: "0.1.0", Commit: "0123456789abcdef0123", Go: "go1.27"}
	n.Seen = doctor.Node{Name: m.Name, Agent: true, Member: true}
	own := testutil.Value(certs.LoadCustom(n.Paths.OwnCert(), m.Certs.Cert()))(n.T)
	h := host{b.Cluster, b.Recovery, b.Access, hostinfo.Settings{Paths: n.Paths, Own: own}, b.Nodes, n}
	b.Cluster, b.Recovery, b.Access, b.HostSettings, b.Nodes, b.Doctor, b.NodeAddresses = h, h, h, h, h, h, h
	b.Certificates, b.Drainer = m.Renewer(), h
	b.Monitor, b.SPICE = screenshots{b.Monitor}, spice{b.SPICE, n}
	b.Login = func(user string) (api.Terminal, error) { return n.openTerminal(), n.record("Login", "%s", user) }
	m.Shutdown.Power = func(context.Context, bool) error { return errors.New("a test does not power off its host") }
	m.Addresses.Neighbors = func() (map[string][]string, error) { return map[string][]string{}, nil }

	b.Hardware.(*hardware.Service).Root = fstest.MapFS{}
	system := b.System.(*nodesystem.System)
	system.Root, system.HAGuests = root, func(context.Context) (int, error) { return 0, nil }
	system.Run = n.run
	for name, text := range map[string]string{
		"run/systemd/system/unit": "", "etc/hosts": "127.0.0.1 localhost\n",
		"usr/share/zoneinfo/Asia/Jakarta": "TZif" + strings.Repeat("\x00", 32) +
			"\x00\x00\x00\x01\x00\x00\x00\x04\x00\x00\x62\x70\x00\x00WIB\x00",
		"var/lib/dpkg/status": "Package: chrony\nStatus: install ok installed\nVersion: 4.3\n" +
			"Description: NTP\n",
		"etc/apt/sources.list":            "deb http://mirror.example/debian trixie main\n",
		"etc/apt/sources.list.d/bad.list": "nonsense\n",
	} {
		n.write(filepath.Join(root, name), text)
	}
}

// run takes the place of the machine's programs.
func (n *Node) run(_ context.Context, argv ...string) ([]byte, error) {
	switch line := strings.Join(argv, " "); {
	case strings.HasPrefix(line, "systemctl show"):
		return []byte(strings.Repeat("LoadState=loaded\nActiveState=active\nSubState=running\n"+
			"UnitFileState=enabled\n\n",
			strings.Count(line, ".service"))), nil
	case argv[0] == "systemctl", strings.HasSuffix(line, " update"):
		return nil, n.record("Run", "%s", line)
	case argv[0] == "journalctl":
		return []byte(`{"__CURSOR":"c1","__REALTIME_TIMESTAMP":"1767323045000000","MESSAGE":"up","_COMM":"chronyd"}` +
				"\n"),
			n.record("Run", "%s", line)
	case strings.Contains(line, "--simulate"):
		return []byte("Inst chrony [4.3] (4.4 Debian:13.1/stable [amd64]) []\n"), nil
	case strings.Contains(line, "apt-cache"):
		return []byte("Package: chrony\nDescription: NTP\nSection: net\n"), nil
	}
	return nil, errors.New("not installed")
}

func (n *Node) issueCertificate() {
	p := n.Paths
	pair := testutil.Value(n.CA.Issue(n.Member.Name, []string{"127.0.0.1"}, time.Now()))(n.T)
	n.write(p.CACert(), string(certs.EncodeCert(n.CA.Cert)))
	testutil.Must(n.T, pair.Save(p.NodeCert(), p.NodeKey()))
	n.Member.Certs = testutil.Value(certs.Open(certs.Files{CA: p.CACert(), Cert: p.NodeCert(), Key: p.NodeKey()}))(n.T)
	n.Member.Membership.Certs = n.Member.Certs
}

// CustomCertificate returns the files of a certificate from another CA, and of its key.
func (n *Node) CustomCertificate() (chain, key string) {
	n.T.Helper()
	ca := testutil.Value(certs.NewCA("other", time.Now()))(n.T)
	chain, key = filepath.Join(n.Dir, "chain.pem"), filepath.Join(n.Dir, "key.pem")
	testutil.Must(n.T, testutil.Value(ca.Issue("cloud.example.org", nil, time.Now()))(n.T).Save(chain, key))
	return chain, key
}

// host replaces the methods that need the machine's hardware, addresses or users, or a store with real members.
type host struct {
	api.Cluster
	api.Recovery
	api.Access
	api.HostSettings
	api.HANodes
	n *Node
}

func (h host) Info(ctx context.Context) (api.NodeInfo, error) {
	info, err := h.Cluster.Info(ctx)
	return api.NodeInfo{
		Node: info.Node, Version: info.Version, QEMU: info.QEMU, Accel: info.Accel, ClusterMember: info.ClusterMember,
		UptimeSec: 3723, CPU: 0.25, IOWait: 0.125, CPUs: 2, MemoryTotal: 4 << 30, MemoryUsed: 1 << 30, AgentPID: 4711,
		CPUFeatures: []string{"aes", "avx2"}, CPULevel: "x86-64-v3", CommonCPU: []string{"aes"},
		CommonLevel: "x86-64-v2-AES",
		KSM:         api.KSMStatus{Active: true, Saved: 256 << 20, Kept: 32 << 20, Passes: 3},
		Guard: api.GuardStatus{
			Connected: true, Epoch: 1, LeaseMS: 9500, Watchdog: "/dev/watchdog", WatchdogSec: 5,
		},
		Machine: api.Machine{
			CPUModel: "QEMU Virtual CPU", MHz: "2100.000", Sockets: 1, Cores: 2, Load: []string{"0.10", "0.20", "0.30"},
			Kernel: "6.12.1-amd64", KernelBuild: "#1 SMP",
			Root: storage.Capacity{Total: 32 << 30, Used: 4 << 30, Available: 26 << 30},
		},
	}, err
}

func (h host) Examine(context.Context) doctor.Node { return h.n.Seen }

func (h host) Create(_ context.Context, q api.CreateClusterRequest) error {
	return h.n.record("Cluster.Create", "%s %s %s %s %s", q.Name, q.NodeName, q.Mgmt, q.Cluster, q.HAProfile)
}

func (h host) Join(_ context.Context, key, name string) error {
	return h.n.record("Cluster.Join", "%s %s", key, name)
}

func (h host) JoinWithPassword(ctx context.Context, q api.PasswordJoin) (string, error) {
	return h.n.task(ctx, "clusterjoin", "Cluster.JoinWithPassword", "%+v", q)
}

func (h host) Leave(_ context.Context, destroy string) error {
	return h.n.record("Cluster.Leave", "%s", destroy)
}

// ShutdownNode starts a task that runs until the test ends.
func (h host) ShutdownNode(ctx context.Context, reboot bool) error {
	typ := map[bool]string{true: "nodereboot", false: "nodeshutdown"}[reboot]
	h.n.Record("Nodes.EndNode", "reboot %t", reboot)
	_, err := h.n.Agent.Tasks.Start(ctx, typ, "", untilCancelled)
	return err
}

// DrainGuests does not wait for an HA manager.
func (h host) DrainGuests(ctx context.Context, o api.DrainOptions) (string, error) {
	return h.n.task(ctx, "migrateall", "Emptying.Empty", "%+v", o)
}

// PlanRecovery reports the failure of "Recovery.Refusal" as the plan's refusal.
func (h host) PlanRecovery(_ context.Context, survivors []string) (api.RecoveryPlan, error) {
	p := api.RecoveryPlan{
		Cluster: "test", Node: "n1", Survivors: append([]string{}, survivors...), Reachable: []string{},
		Warnings: []string{},
		Lost:     []string{"n3"}, Guests: []api.RecoveryGuest{
			{VMID: 101, Name: "db", Node: "n3", Outcome: api.GuestRecoveredByHA},
			{VMID: 102, Name: "mail", Node: "n3", Outcome: api.GuestCanFailOver},
			{VMID: 103, Name: "cache", Node: "n2", Outcome: api.GuestWaitsForNode},
		},
	}
	if err := h.n.failure("Recovery.Refusal"); err != nil {
		p.Refusal = err.Error()
	}
	return p, nil
}

func (h host) Recover(ctx context.Context, cluster string, survivors []string) (string, error) {
	return h.n.task(ctx, "clusterrecover", "Recovery.Recover", "%s %v", cluster, survivors)
}

func (h host) Restore(ctx context.Context, q api.RestoreRequest, backup io.Reader) (api.RecoveryPlan, error) {
	data, err := io.ReadAll(backup)
	h.n.Record("Recovery.Restore", "%+v %q", q, data)
	p, _ := h.PlanRecovery(ctx, q.Survivors) // it never fails
	p.BackupTime = Start
	return p, err
}

func (h host) ChangeAddresses(_ context.Context, c api.AddressChange) (api.AddressResult, error) {
	result := api.AddressResult{Mgmt: cmp.Or(c.Mgmt, "10.0.0.1"), Cluster: cmp.Or(c.Cluster, "10.0.1.1")}
	return result, h.n.record("NodeAddresses.ChangeAddresses", "%+v", c)
}

func (h host) RecordMove(_ context.Context, node string, c api.AddressChange) (api.AddressResult, error) {
	return api.AddressResult{
		Mgmt: c.Mgmt, Cluster: c.Cluster,
	}, h.n.record("NodeAddresses.RecordMove", "%s %+v", node, c)
}

func (host) HostPassword(_ context.Context, _, password string) error {
	if password != HostPassword {
		return errors.New("wrong password")
	}
	return nil
}

func (host) Interfaces(context.Context) ([]api.Interface, error) {
	return []api.Interface{
		{Name: "eno1", Kind: "eth", Up: true, MTU: 1500},
		{Name: "eno1.7", Kind: "vlan", MTU: 1500, Tag: 7, Parent: "eno1"},
		{
			Name: "vmbr0", Kind: "bridge", Up: true, MTU: 1500, Ports: []string{"eno1"}, Filters: true,
			Addresses: []netip.Prefix{netip.MustParsePrefix("10.10.1.1/24"), netip.MustParsePrefix("2001:db8::1/64")},
			Gateways:  []netip.Addr{netip.MustParseAddr("10.10.1.254"), netip.MustParseAddr("2001:db8::fe")},
		},
	}, nil
}

func (host) BlockDevices(context.Context) ([]api.BlockDevice, error) {
	part := api.BlockDevice{
		Path: "/dev/nvme0n1p1", Parent: "/dev/nvme0n1", Size: 1 << 30, GPT: true, Mounted: true, Use: "ext4",
	}
	return []api.BlockDevice{
		{
			Path: "/dev/nvme0n1", Size: 2 << 30, Model: "fast", GPT: true, Use: "partitions",
			Partitions: []api.BlockDevice{part},
		},
		{Path: "/dev/sda", Size: 4 << 30, Rotational: true},
	}, nil
}

func (host) Resolver() (servers []string, search string, err error) {
	return []string{"192.0.2.1", "192.0.2.2"}, "example.org", nil
}

func (h host) SetResolver(servers []string, search string) error {
	return h.n.record("Surroundings.SetResolver", "%s %q", servers, search)
}

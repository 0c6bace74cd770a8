package agenttest

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/testutil"
)

// NewHANode returns a node with a shared storage and two HA resources, one on this node and one on n2.
func NewHANode(t *testing.T) *Node {
	t.Helper()
	n := NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1, MemoryMiB: 4096})))
	n.Put(model.GuestConfigKey("n1", 100), "memory: 256\nvirtio0: nas:100/vm-100-disk-0.raw\n")
	n.Put(model.GuestConfigKey("n2", 200), "memory: 512\nvirtio0: nas:200/vm-200-disk-0.raw\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n\nvm: 200\n\tstate stopped\n\nvm: 300\n\tstate ignored\n\n"+
		"fa: 400\n\tstate started\n")
	return n
}

// NewAPINode returns n1 of a cluster of n1, n2 and n3, with guests on n1 and a shared storage. The guests in managed
// are HA resources.
func NewAPINode(t *testing.T, managed ...model.VMID) *Node {
	t.Helper()
	n := NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	for i, name := range []string{"n1", "n2", "n3"} {
		n.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{
			Name: name, ID: i + 1, Votes: 1, Mgmt: fmt.Sprintf("10.0.0.%d", i+1),
			Cluster: fmt.Sprintf("10.0.1.%d", i+1), MemoryMiB: 8192, CPUs: 4,
		})))
		n.Put(model.LivePrefix+name, string(state.MustJSON(model.Live{BootID: "b-" + name, Epoch: 1, Seq: 1})))
	}
	var resources strings.Builder
	for _, id := range managed {
		n.Put(model.GuestConfigKey("n1", id), "memory: 1024\nvirtio0: nas:"+id.String()+"/disk.raw,size=1G\n")
		resources.WriteString("vm: " + id.String() + "\n\tstate started\n\n")
	}
	n.Put(state.HAResourcesKey, resources.String())
	return n
}

const N2UUID = "11111111-2222-4333-8444-555555555555"

// Machine is the fake hardware of n2, which its BMC controls.
type Machine struct {
	Off        atomic.Bool
	PowerOffs  atomic.Int32
	SystemUUID string
}

func (m *Machine) On() bool { return !m.Off.Load() }

func (m *Machine) PowerOff(context.Context) error { m.PowerOffs.Add(1); m.Off.Store(true); return nil }

func (m *Machine) PowerOn(context.Context) error { m.Off.Store(false); return nil }

func (m *Machine) UUID() string { return m.SystemUUID }

// StartBMC serves a BMC of n2 and returns its section of ha/fence.cfg.
func (n *Node) StartBMC(id string, m *Machine, more string) (*bmc.Redfish, string) {
	n.T.Helper()
	cert, fingerprint, err := bmc.Certificate("bmc", net.ParseIP("127.0.0.1"))
	testutil.Must(n.T, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(n.T, err)
	b := &bmc.Redfish{User: "sauh", Password: "secret", Machine: m}
	srv := bmc.Serve(b, cert)
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.ServeTLS(ln, "", "") }()
	n.T.Cleanup(func() { n.Member.Fencing.Wait(); _ = srv.Close(); <-done })
	return b, fmt.Sprintf("redfish: %s\n\tnode n2\n\taddress %s\n\tuser sauh\n\tpassword-file priv/fence/%s\n"+
		"\tfingerprint %s\n\tverify-gap 0.1\n%s\n",
		id, ln.Addr(), id, fingerprint, more)
}

// NewFencingNode returns a node whose peer n2 has a BMC and has been seen alive once.
func NewFencingNode(t *testing.T) (*Node, *Machine, *bmc.Redfish) {
	n := NewHANode(t)
	m := &Machine{SystemUUID: N2UUID}
	b, section := n.StartBMC("n2-bmc", m, "")
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{
			Name: "n2", ID: 2, Mgmt: "10.0.0.2", Cluster: "10.0.1.2", UUID: strings.ToUpper(N2UUID),
		})))
	n.Put(model.ConfigPrefix+"priv/fence/n2-bmc", "secret\n")
	n.Put(state.FenceCfgKey, section)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":1}`)
	return n, m, b
}

// AllOnline reports every node as online, except the one in Unresponsive.
type AllOnline struct {
	*storecache.Cache
	Unresponsive string
}

func (o AllOnline) Online(node string) bool { return node != o.Unresponsive }

func (o AllOnline) Valid() (uint64, bool) { return 1, true }

func (o AllOnline) Verdict(node string) (lease.Verdict, time.Duration) {
	live, _ := storecache.Get[model.Live](o.Snapshot(), model.LivePrefix+node)
	return lease.Verdict{Live: live.Value, Revision: live.Revision}, 0
}

package agenttest

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// AddRunningVM adds a process for a guest on this node, as if it had been started with spec. The process only sleeps.
func (n *Node) AddRunningVM(spec qemu.Spec) {
	n.T.Helper()
	spec = spec.ForQEMU(cmp.Or(spec.QEMU, qemubug.Parse("10.0.13"))) // as a start records it
	sleep := exec.Command("sleep", "600")
	testutil.Must(n.T, sleep.Start())
	n.T.Cleanup(func() { _ = sleep.Process.Kill(); _ = sleep.Wait() })
	facts := qemu.Facts{
		PID: sleep.Process.Pid, BootID: n.Agent.BootID, Cgroup: n.Paths.CgroupOf(spec.VMID.String()),
		Started: time.Now(),
	}
	var err error
	facts.StartTicks, err = sys.ProcessStart(facts.PID)
	testutil.Must(n.T, err)
	current := map[string]any{"spec": spec, "facts": facts}
	testutil.Must(n.T,
		os.WriteFile(filepath.Join(n.Paths.QEMURun(), spec.VMID.String()+".json"), state.MustJSON(current), 0o600))
	if !n.Member.Processes.Adopt(n.T.Context(), spec.VMID) || n.Member.Processes.Get(spec.VMID) == nil {
		n.T.Fatal("the process was not adopted")
	}
}

// RunningSpec returns the spec with which guest 100's QEMU was started, regardless of later changes to its
// configuration.
func RunningSpec(disks ...qemu.Disk) qemu.Spec {
	return qemu.Spec{
		VMID: 100, Name: "web", Accel: qemu.TCG, Machine: "pc-i440fx-10.0", CPU: "qemu64", Sockets: 1, Cores: 2,
		MemoryMiB: 48,
		Serials:   []string{"socket"}, Disks: disks,
	}
}

// Filters replaces the node's NIC filter with one that fails with *err. The returned string describes the rules that it
// was last given.
func (n *Node) Filters(err *error) *string {
	rules := new(string)
	n.Member.Filter.Set = func(_ context.Context, cluster *firewall.File, guests []firewall.Guest) error {
		var b strings.Builder
		for _, g := range firewall.Filtered(cluster, guests) {
			fmt.Fprintf(&b, "%s", g.VMID)
			for _, c := range g.NICs {
				fmt.Fprintf(&b, " %s on %s", c.Tap, c.Bridge)
			}
			if g.File == nil {
				b.WriteString(" closed")
			}
			if g.Arrived {
				b.WriteString(" arrived")
			}
			b.WriteString("\n")
		}
		*rules = b.String()
		return *err
	}
	return rules
}

// Run waits for the task that an API method has started, and returns its error.
func (n *Node) Run(upid string, err error) error {
	n.T.Helper()
	if err != nil {
		return err
	}
	return n.Agent.Tasks.Wait(n.T.Context(), upid)
}

func (n *Node) Create(id model.VMID, params ...string) error {
	n.T.Helper()
	r := api.CreateGuestRequest{VMID: id, Params: map[string]string{}}
	for i := 0; i < len(params); i += 2 {
		r.Params[params[i]] = params[i+1]
	}
	err := n.Run(n.Member.Backend.Guests.Create(n.T.Context(), r))
	n.Sync()
	return err
}

// GuestConfig reads one of this node's guests from the store.
func (n *Node) GuestConfig(id model.VMID) map[string]string {
	n.T.Helper()
	g, err := pveconf.ParseGuest([]byte(n.Get(model.GuestConfigKey("n1", id))))
	testutil.Must(n.T, err)
	return g.Values()
}

// Volumes lists the names of a storage's volumes.
func (n *Node) Volumes(name string) []string {
	n.T.Helper()
	d, err := n.Member.Storages.Driver(name)
	testutil.Must(n.T, err)
	vols, err := d.List(n.T.Context())
	testutil.Must(n.T, err)
	var ids []string
	for _, v := range vols {
		ids = append(ids, v.ID)
	}
	return ids
}

func RequireQEMUImg(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
}

func (n *Node) DestroyGuest(id model.VMID) error {
	n.T.Helper()
	err := n.Run(n.Member.Backend.Guests.Destroy(n.T.Context(), id, api.DestroyRequest{}))
	n.Sync()
	return err
}

func (n *Node) Set(digest string, del string, pairs ...string) error {
	n.T.Helper()
	values := map[string]string{}
	for i := 0; i < len(pairs); i += 2 {
		values[pairs[i]] = pairs[i+1]
	}
	return n.Edit(api.GuestEdit{Set: values, Delete: strings.Fields(del), Digest: digest})
}

func (n *Node) Edit(e api.GuestEdit) error {
	n.T.Helper()
	err := n.Member.Backend.Edits.EditGuest(n.T.Context(), 100, e)
	n.Sync()
	return err
}

// BootVM starts guest 100 in a real QEMU, with a guard (the node's self-fencing daemon).
func (n *Node) BootVM(conf string) *qemuvm.VM {
	n.T.Helper()
	n.RealGuard()
	testutil.NeedQEMU(n.T)
	n.RenewLease()
	n.Put(model.GuestConfigKey("n1", 100), conf)
	testutil.Eventually(n.T, "the lease is valid", func() bool { _, ok := n.Member.Protector.Lease.Valid(); return ok })
	testutil.Must(n.T, n.Start(100))
	return qemuvm.Of(n.Member.Processes.Get(100))
}

// FakeVM runs guest 100 as an idle process with a fake QMP monitor. The process exits on quit and, if obeys is set,
// when its power button is pressed.
func (n *Node) FakeVM(honorsPowerButton bool, disks ...qemu.Disk) *qmptest.QEMU {
	n.T.Helper()
	checker := qmptest.NewCluster()
	n.T.Cleanup(checker.Close)
	q := checker.Start("n1")
	spec := qemu.Spec{VMID: 100, RunDir: n.Paths.QEMURun(), GuestAgent: true, Disks: disks}
	testutil.Must(n.T, q.Listen(n.T.Context(), spec.QMPSocket()))
	testutil.Must(n.T, q.Listen(n.T.Context(), spec.SpareSocket()))
	n.AddRunningVM(spec)
	end := func(json.RawMessage) (any, error) {
		n.KillGuest(100)
		return nil, nil
	}
	q.Handle("quit", end)
	if honorsPowerButton {
		q.Handle("system_powerdown", end)
	}
	return q
}

// KillGuest kills a guest's fake process.
func (n *Node) KillGuest(id model.VMID) {
	_ = syscall.Kill(n.Member.Processes.Get(id).Info().PID, syscall.SIGKILL)
}

package nodenetwork_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/admin/nodenetwork"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

const original = "auto ens5\niface ens5 inet static\n\taddress 10.0.1.1/24\n"

// node is a fake machine on which the new configuration, the one with vmbr1, has the given faults.
type node struct {
	*nodenetwork.Service
	t *testing.T

	checkErr error
	reload   func(context.Context) error
	lost     func(nodenetwork.Target) bool
	isolated bool // the lease is not renewed
	offline  string
	nasLost  bool
	haGuests [2]int

	mu      sync.Mutex
	changed time.Time // zero while the original configuration is active
	outage  time.Duration
	// announced has, for each address, how long the change had been active at its last announcement; -1 if it was not.
	announced map[string]time.Duration
}

func newNode(t *testing.T) *node {
	dir := t.TempDir()
	tasks, err := task.Open(t.Context(), filepath.Join(dir, "tasks"), func() string { return "n1" },
		slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tasks.Stop(context.Canceled) })
	n, began := &node{t: t, haGuests: [2]int{1, 1}, announced: map[string]time.Duration{}}, time.Now().Add(-time.Second)
	n.Service = nodenetwork.New(nodenetwork.Deps{
		Node: "n1", Paths: nodeconfig.Paths{State: dir, Run: filepath.Join(dir, "run")}, Tasks: tasks,
		Lease: lease.DefaultParams(), Machine: n, LeaseRemaining: n.leaseRemaining,
		CheckBridges:   func([]string) error { return nil },
		PublishBridges: func(context.Context) error { return nil },
		Online:         func(name string) bool { return name != n.offline },
		HAGuests:       func() (int, int) { return n.haGuests[0], n.haGuests[1] },
		Storages: func() map[string]time.Time {
			probed := time.Now()
			if d, active := n.activeFor(); active && n.nasLost {
				probed = probed.Add(min(0, time.Second/2-d)) // the storage keeps working for a moment
			}
			if n.offline != "" {
				return map[string]time.Time{"nas": probed, "on-" + n.offline: began}
			}
			return map[string]time.Time{"nas": probed}
		},
		Nodes: func() (out []model.Node) {
			for _, i := range []string{"1", "2", "3"} {
				out = append(out, model.Node{Name: "n" + i, Mgmt: "10.0.1." + i, Cluster: "10.0.2." + i, Votes: 1})
			}
			return out
		},
	})
	n.write("etc/network/interfaces", original)
	n.write("usr/sbin/ifreload", "")
	n.write("run/network/.lock", "")
	if err := n.create("vmbr1"); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *node) write(name, text string) {
	if err := sys.WriteFile(filepath.Join(n.Paths.State, name), []byte(text)); err != nil {
		n.t.Error(err)
	}
}

func (n *node) saved() string {
	text, _ := os.ReadFile(filepath.Join(n.Paths.State, "etc/network/interfaces"))
	return string(text)
}

func (n *node) create(bridge string) error {
	return n.EditNetwork(n.t.Context(), func(c *netconf.Config, h netconf.Host) (*netconf.Config, error) {
		return c.Create(h, bridge, netconf.Bridge, nil)
	})
}

func (n *node) apply(wait time.Duration) error {
	upid, err := n.ApplyNetwork(n.t.Context(), wait)
	if err != nil {
		return err
	}
	return n.Tasks.Wait(n.t.Context(), upid)
}

// activeFor returns how long the change has been active.
func (n *node) activeFor() (time.Duration, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Since(n.changed), !n.changed.IsZero()
}

func (n *node) leaseRemaining(context.Context) (time.Duration, error) {
	if d, active := n.activeFor(); active && n.isolated {
		return n.Lease.Lease - d, nil
	}
	return n.Lease.Lease, nil
}

func (*node) Host(context.Context) (netconf.Host, error) {
	return netconf.Host{Links: map[string]string{"ens5": "eth"}}, nil
}
func (n *node) Check(context.Context, *netconf.Config) error { return n.checkErr }
func (*node) MTU(netip.Addr) int                             { return 9000 }

func (n *node) Reload(ctx context.Context, _, to *netconf.Config, _ netconf.Host) ([]string, error) {
	_, changes := to.Interface("vmbr1")
	n.mu.Lock()
	if changes {
		n.changed = time.Now()
	} else {
		n.outage, n.changed = time.Since(n.changed), time.Time{}
	}
	n.mu.Unlock()
	if changes && n.reload != nil {
		return nil, n.reload(ctx)
	}
	return nil, ctx.Err()
}

func (n *node) Probe(ctx context.Context, t nodenetwork.Target) bool {
	_, active := n.activeFor()
	if n.offline != "" && strings.HasPrefix(t.Name, n.offline) || active && (n.isolated || n.lost != nil && n.lost(t)) {
		<-ctx.Done()
		return false
	}
	return true
}

func (n *node) Announce(addr netip.Addr) {
	d, active := n.activeFor()
	if !active {
		d = -1
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.announced[addr.String()] = d
}

func TestAddressesAreAnnouncedUntilTheLinkWorksAndAfterARollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, linkUp := range []time.Duration{3 * time.Second, time.Hour} {
			n := newNode(t)
			n.write("etc/network/interfaces.new", original+"auto vmbr1\niface vmbr1 inet static\n"+
				"\taddress 10.0.9.1/24\n\tbridge-ports none\n")
			n.lost = func(nodenetwork.Target) bool {
				n.mu.Lock()
				defer n.mu.Unlock()
				return n.announced["10.0.1.1"] < linkUp
			}
			err := n.apply(0)
			wantRollback := linkUp == time.Hour
			if (err != nil) != wantRollback || (n.announced["10.0.1.1"] == -1) != wantRollback ||
				len(n.announced) != 1 {
				t.Errorf("with a link after %v: got %v and the announcements %v", linkUp, err, n.announced)
			}
		}
	})
}

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestAWorkingChangeIsSavedAlthoughAPeerIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.offline = "n3"
		n.reload = func(context.Context) error {
			if !n.Applying() {
				t.Error("the trial is not reported")
			}
			if n.saved() != original {
				t.Error("a reset during the trial would boot the new configuration")
			}
			if err := errors.Join(n.create("vmbr2"), n.RevertNetwork()); !errors.Is(err, model.ErrBusy) {
				t.Errorf("changes during the trial: got %v", err)
			}
			return nil
		}
		if err := errors.Join(n.apply(0), n.Recover(t.Context())); err != nil {
			t.Fatal(err)
		}
		config, _ := n.NetworkConfig()
		if _, active := n.activeFor(); !active || !strings.Contains(n.saved(), "iface vmbr1") || config.Changes != "" {
			t.Errorf("active %v, saved %q, staged %q", active, n.saved(), config.Changes)
		}
		if info, _ := os.Stat(filepath.Join(n.Paths.State, "etc/network/interfaces")); info.Mode().Perm() != 0o600 {
			t.Errorf("a private file became %v", info.Mode())
		}
	})
}

func TestApplyPublishesBridgesAndSurvivesAHungStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		published := false
		n.PublishBridges = func(ctx context.Context) error {
			_, published = n.activeFor()
			<-ctx.Done() // the store does not respond
			return ctx.Err()
		}
		if err := n.apply(0); err != nil || !published || !strings.Contains(n.saved(), "iface vmbr1") {
			t.Errorf("error %v, published %v, saved %q", err, published, n.saved())
		}
	})
}

func TestABadChangeIsRolledBackAndStaysStaged(t *testing.T) {
	const inTime = 6 * time.Second
	for want, tc := range map[string]struct {
		fault       func(*node)
		wait, limit time.Duration
	}{
		"no connection to n2 on the cluster network (10.0.2.2) after": {func(n *node) {
			n.lost = func(t nodenetwork.Target) bool { return t.To.String() == "10.0.2.2" }
		}, 0, 11 * time.Second},
		"(10.0.1.2) with full-size packets": {func(n *node) {
			n.lost = func(t nodenetwork.Target) bool { return t.Ping > 1500 }
		}, 0, 11 * time.Second},
		"no connection to the storage nas after": {func(n *node) { n.nasLost = true }, 0, 11 * time.Second},
		"lease had only":                         {func(n *node) { n.isolated = true }, time.Minute, inTime},
		"reload had not finished":                {func(n *node) { n.isolated, n.reload = true, hang }, 0, inTime},
		"the reload failed: no such port": {func(n *node) {
			n.reload = func(context.Context) error { return errors.New("no such port") }
		}, 0, inTime},
		"after 1m0s": {func(n *node) { n.isolated, n.haGuests[0] = true, 0 }, time.Minute, 61 * time.Second},
		// The HA-managed guests of n2 need this node's vote.
		"the node's lease had": {func(n *node) {
			n.isolated, n.haGuests[0], n.offline = true, 0, "n3"
		}, time.Minute, inTime},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			tc.fault(n)
			err := n.apply(tc.wait)
			if err == nil || !strings.Contains(err.Error(), "rolled back") || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %s", err, want)
			}
			config, _ := n.NetworkConfig()
			if _, active := n.activeFor(); active || n.outage > tc.limit || n.saved() != original ||
				config.Changes == "" {
				t.Errorf("%s: active %v for %v, saved %q, staged %q", want, active, n.outage, n.saved(), config.Changes)
			}
		})
	}
}

func TestAnInterruptedChangeIsRolledBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.reload = hang
		upid, err := n.ApplyNetwork(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)

		// A restarted agent finds the files that this one would leave if it were killed now.
		next := newNode(t)
		next.changed = time.Now()
		left, _ := os.ReadFile(filepath.Join(n.Paths.Run, "network-trial"))
		next.write("run/network-trial", string(left))
		err = next.Recover(t.Context())
		if _, active := next.activeFor(); active || err != nil || !strings.Contains(string(left), "vmbr1") {
			t.Errorf("after a restart: active %v, %v, trial %q", active, err, left)
		}

		_ = n.Tasks.CancelTask(t.Context(), upid)
		err = n.Tasks.Wait(t.Context(), upid)
		if _, active := n.activeFor(); active || err == nil || !strings.Contains(err.Error(), "rolled back") {
			t.Errorf("after a cancellation: active %v, %v", active, err)
		}
	})
}

func TestAnEditByHandIsNotOverwritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.write("etc/network/interfaces", original+"# before\n")
		for _, err := range []error{n.apply(0), n.create("vmbr2")} {
			if !errors.Is(err, model.ErrConflict) {
				t.Errorf("got %v, want a conflict", err)
			}
		}
		if err := errors.Join(n.RevertNetwork(), n.create("vmbr1")); err != nil {
			t.Fatal(err)
		}
		n.reload = func(context.Context) error {
			n.write("etc/network/interfaces", original+"# during\n")
			return nil
		}
		if err := n.apply(0); err == nil || n.saved() != original+"# during\n" {
			t.Errorf("got %v and %q", err, n.saved())
		}
	})
}

func TestRejectedNetworkApplyChangesNothing(t *testing.T) {
	for want, prepare := range map[string]func(*node){
		"syntax check failed": func(n *node) { n.checkErr = errors.New("unknown option") },
		"reaches this node at 10.0.1.1": func(n *node) {
			n.write("etc/network/interfaces.new", "auto vmbr1\niface vmbr1\n")
		},
		"apt install ifupdown2": func(n *node) { _ = os.Remove(filepath.Join(n.Paths.State, "usr/sbin/ifreload")) },
		"set up by a lab":       func(n *node) { _ = os.RemoveAll(filepath.Join(n.Paths.State, "run/network")) },
		"systemd-networkd manages": func(n *node) {
			n.write("run/systemd/netif/links/2", "NETWORK_FILE=/etc/systemd/network/lan.network\n")
		},
		"netplan manages": func(n *node) {
			n.write("run/systemd/netif/links/2", "NETWORK_FILE=/run/systemd/network/10-netplan-ens5.network\n")
		},
		"NetworkManager manages": func(n *node) {
			n.write("run/NetworkManager/devices/2", "[device]\nmanaged=true\nconnection-uuid=1\n")
		},
	} {
		n := newNode(t)
		prepare(n)
		err := n.apply(0)
		if _, active := n.activeFor(); active || err == nil || !strings.Contains(err.Error(), want) ||
			n.saved() != original {
			t.Errorf("got %v (active %v), want %s", err, active, want)
		}
	}
}

func TestBridgeNeededByHACannotBeDeletedOrLoseAutostart(t *testing.T) {
	const bridge = "iface %s inet manual\n\tbridge-ports none\n"
	n := newNode(t)
	current := original + fmt.Sprintf("auto vmbr2 vmbr3 vmbr4\n"+bridge+bridge+bridge, "vmbr2", "vmbr3", "vmbr4")
	testutil.Must(t, n.RevertNetwork())
	n.write("etc/network/interfaces", current)
	n.write("etc/network/interfaces.new", original+fmt.Sprintf("auto vmbr4\n"+bridge+bridge, "vmbr3", "vmbr4"))
	n.CheckBridges = func(removed []string) error { return fmt.Errorf("HA needs %v", removed) }
	err := n.apply(0)
	if _, active := n.activeFor(); active || fmt.Sprint(err) != "HA needs [vmbr2 vmbr3]" || n.saved() != current {
		t.Errorf("got %v (active %v), want a refusal", err, active)
	}
}

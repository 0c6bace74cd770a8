package addresses_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/addresses"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

const (
	mac = "BC:24:11:00:00:01"
	nic = "net0: virtio=" + mac + ",bridge=vmbr0\n"
)

func guestOn(t *testing.T, node string, id model.VMID, conf string) state.Guest {
	t.Helper()
	return state.Guest{ID: id, Node: node, Config: testutil.Value(pveconf.ParseGuest([]byte(conf)))(t)}
}

func iface(mac string, ips ...string) (all []guest.Address) {
	for _, ip := range ips {
		all = append(all, guest.Address{MAC: mac, IP: ip})
	}
	return all
}

// observe runs an observer of the guests. It must be called inside a synctest bubble.
func observe(t *testing.T, guests []addresses.Running) *addresses.Observer {
	t.Helper()
	o := addresses.NewObserver(addresses.ObserverDeps{
		Running: func() []addresses.Running { return guests },
		Neighbors: func() (map[string][]string, error) {
			return map[string][]string{mac: {"fe80::1", "10.0.0.9"}, "02:00:00:00:00:02": {"10.0.0.2"}}, nil
		},
	})
	go o.Run(t.Context())
	synctest.Wait()
	return o
}

func TestOnlyReachableAddressesOfAGuestAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := observe(t, []addresses.Running{{
			Guest: guestOn(t, "n1", 100, nic), PID: 1,
			Query: func(context.Context) ([]guest.Address, error) {
				return slices.Concat(
					iface("", "127.0.0.1", "::1", "172.17.0.1", "<b>text</b>", "2001:db8::1%text"),
					iface("bc:24:11:00:00:01", "2001:DB8::5", "fe80::1", "10.0.0.5", "::ffff:10.0.0.5"),
				), nil
			},
		}})
		want := map[model.VMID]addresses.Observed{
			100: {Agent: []string{"10.0.0.5", "172.17.0.1", "2001:db8::5"}, Neighbor: []string{"10.0.0.9"}},
		}
		if diff := cmp.Diff(want, o.Observed()); diff != "" {
			t.Error(diff)
		}
	})
}

func TestAGuestAgentIsQueriedOnlyOnDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queries atomic.Int32
		guests := []addresses.Running{{
			Guest: guestOn(t, "n1", 100, nic), PID: 1,
			Query: func(context.Context) ([]guest.Address, error) {
				queries.Add(1)
				return iface(mac, "10.0.0.5"), nil
			},
		}}
		o := observe(t, guests)
		for _, step := range []struct {
			name string
			do   func()
			want int32
		}{
			{"idle", func() { time.Sleep(time.Hour) }, 0},
			{"first request", func() { o.Observed() }, 1},
			{"cached", func() { time.Sleep(29 * time.Second); o.Observed() }, 1},
			{"expired", func() { time.Sleep(2 * time.Second); o.Observed() }, 2},
			{"guest restarted", func() { guests[0].PID++; o.Observed() }, 3},
			{"idle again", func() { time.Sleep(time.Hour) }, 3},
		} {
			step.do()
			synctest.Wait()
			if got := queries.Load(); got != step.want {
				t.Errorf("%s: %d queries, want %d", step.name, got, step.want)
			}
		}
	})
}

func TestUnresponsiveGuestAgentsDoNotDelayTheList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var waiting atomic.Int32
		var guests []addresses.Running
		for id := range model.VMID(50) {
			guests = append(guests, addresses.Running{
				Guest: guestOn(t, "n1", 100+id, ""), PID: 1,
				Query: func(ctx context.Context) ([]guest.Address, error) {
					waiting.Add(1)
					defer waiting.Add(-1)
					<-ctx.Done()
					return nil, ctx.Err()
				},
			})
		}
		began := time.Now()
		observe(t, guests).Observed()
		if took := time.Since(began); took >= time.Second || waiting.Load() != 16 {
			t.Errorf("took %s with %d queries at once, want less than a second and 16", took, waiting.Load())
		}
		time.Sleep(10 * time.Second)
		if waiting.Load() != 0 {
			t.Errorf("%d queries did not time out", waiting.Load())
		}
	})
}

func TestAddressesCombineConfigurationsWithRespondingNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guests := []state.Guest{
			guestOn(t, "n1", 100, nic+"ipconfig0: ip=dhcp,ip6=auto\n"),
			guestOn(t, "old", 101, nic+"ipconfig0: ip=10.0.0.7/24,ip6=2001:db8::7/64\nipconfig1: ip=10.0.1.7/24\n"),
		}
		b := addresses.NewBook(addresses.BookDeps{
			Guests: func() []state.Guest { return guests },
			Ask: func(_ context.Context, node string) (map[model.VMID]addresses.Observed, error) {
				if node == "old" {
					return nil, errors.New("unknown route")
				}
				return map[model.VMID]addresses.Observed{
					100: {Agent: []string{"10.0.0.5"}, Neighbor: []string{"10.0.0.6"}},
				}, nil
			},
		})
		want := []api.GuestAddresses{
			{VMID: 100, MACs: []string{mac}, IPs: []string{"10.0.0.6"}, Reported: []string{"10.0.0.5"}},
			{VMID: 101, MACs: []string{mac}, IPs: []string{"10.0.0.7", "2001:db8::7"}},
		}
		if diff := cmp.Diff(want, b.GuestAddresses(t.Context())); diff != "" {
			t.Error(diff)
		}

		guests[1] = guestOn(t, "old", 101, "")
		guests[1].Revision++
		time.Sleep(2 * time.Second)
		want[1] = api.GuestAddresses{VMID: 101}
		if diff := cmp.Diff(want, b.GuestAddresses(t.Context()), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("after a change:\n%s", diff)
		}
	})
}

func TestRunningGuestsWithTheSameAddressOnOneNetworkConflict(t *testing.T) {
	container := func(id model.VMID, options string) state.Guest {
		text := "rootfs: nas:" + id.String() + "/disk.raw\nnet0: name=eth0,ip=10.0.0.7/24," + options + "\n"
		conf := testutil.Value(pveconf.ParseAt(model.CT.ConfigKey("n1", id), []byte(text)))(t)
		return state.Guest{ID: id, Node: "n1", Config: conf}
	}
	guests := []state.Guest{
		guestOn(t, "n1", 100, nic+"ipconfig0: ip=10.0.0.7/24\n"),
		guestOn(t, "n1", 101, nic+"ipconfig0: ip=dhcp\n"),
		container(102, "bridge=vmbr0"),
		container(103, "bridge=vmbr1"),
		container(104, "bridge=vmbr0,tag=5"),
		container(105, "bridge=vmbr0,link_down=1"),
		container(106, "bridge=vmbr1"), // stopped
	}
	o := addresses.NewObserver(addresses.ObserverDeps{
		Neighbors: func() (map[string][]string, error) { return nil, nil },
		Running: func() (running []addresses.Running) {
			for _, g := range guests[:6] {
				running = append(running, addresses.Running{Guest: g})
			}
			return running
		},
	})
	b := addresses.NewBook(addresses.BookDeps{
		Guests: func() []state.Guest { return guests },
		Ask:    func(context.Context, string) (map[model.VMID]addresses.Observed, error) { return o.Observed(), nil },
	})
	var got [][]string
	for _, row := range b.GuestAddresses(t.Context()) {
		got = append(got, row.Conflicts)
	}
	if diff := cmp.Diff([][]string{{"10.0.0.7", mac}, {mac}, {"10.0.0.7"}, nil, nil, nil, nil}, got); diff != "" {
		t.Error(diff)
	}
}

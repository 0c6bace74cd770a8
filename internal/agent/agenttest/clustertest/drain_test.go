package clustertest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// drainFixture has two running containers with one hook script on n1. HA manages 200, and not 201.
type drainFixture struct {
	*clustertest.Cluster
	n1     *clustertest.Node
	script string
}

func withDrainFixture(t *testing.T, test func(drainFixture)) {
	machine := clustertest.Machine{MemoryMiB: 16384, Bridges: []string{"vmbr0"}}
	clustertest.Run(t, []clustertest.Machine{machine, machine, machine}, func(c *clustertest.Cluster) {
		ctx, n := c.T.Context(), c.Node("n1")
		r := drainFixture{c, n, filepath.Join(n.Dir(clustertest.Shared), "snippets", "hook.sh")}
		r.writeScript("exit 0")
		for _, id := range []model.VMID{200, 201} {
			root, err := n.API().Storages.AllocateVolume(ctx, clustertest.Shared,
				storage.Allocation{VMID: id, Format: storage.Raw, Size: 128 << 10})
			testutil.Must(c.T, err)
			c.Put(model.CT.ConfigKey("n1", id),
				"arch: amd64\nhookscript: nas:snippets/hook.sh\nmemory: 64\nostype: unmanaged\nrootfs: "+root.ID+"\n")
			testutil.Must(c.T, n.Task(n.API().Power.Start(ctx, id, api.PowerRequest{})))
		}
		c.Put(state.HAResourcesKey, "ct: 200\n")
		c.Wait(5 * time.Second)
		test(r)
	})
}

func (r drainFixture) writeScript(body string) {
	testutil.Must(r.T, os.MkdirAll(filepath.Dir(r.script), 0o755))
	syscall.ForkLock.RLock() // a child process that inherits the open file would make it busy
	defer syscall.ForkLock.RUnlock()
	testutil.Must(r.T, os.WriteFile(r.script, []byte("#!/bin/sh\n"+body+"\n"), 0o755))
}

// refuseArrivals makes a node fail its start check for incoming guests, although HA still considers it a valid target.
func (r drainFixture) refuseArrivals(node string) (undo func()) {
	target := r.Node(node).Member().MigrationTarget
	was := target.DryRunStart
	target.DryRunStart = func(context.Context, model.VMID, *pveconf.Guest) error {
		return errors.New(node + " is broken")
	}
	return func() { target.DryRunStart = was }
}

func (r drainFixture) drain() error {
	return r.n1.Task(r.n1.API().Drainer.DrainGuests(r.T.Context(), api.DrainOptions{Parallel: 3}))
}

// wantStarts checks that both containers run where they were started last.
func (r drainFixture) wantStarts(nodes ...string) {
	r.T.Helper()
	for _, id := range []model.VMID{200, 201} {
		if got := r.Starts(id); !slices.Equal(got, nodes) || r.RunsOn(id) != nodes[len(nodes)-1] {
			r.T.Errorf("container %s was started on %v and runs on %q, want %v", id, got, r.RunsOn(id), nodes)
		}
	}
}

func (r drainFixture) wantError(err error, parts ...string) {
	r.T.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(err), part) {
			r.T.Errorf("the error lacks %q: %v", part, err)
		}
	}
}

func TestADrainStopsNoContainerWhoseHookScriptIsGone(t *testing.T) {
	withDrainFixture(t, func(r drainFixture) {
		testutil.Must(r.T, os.Remove(r.script))
		_, err := r.Node("n2").API().Services.Move(r.T.Context(), "ct:200", "relocate", "n2")
		r.wantError(err, "ct:200 cannot relocate to n2", "hook.sh")
		err = r.drain()
		r.wantError(err, "2 guest(s) remain on n1", "guest 200: ", "guest 201: ", "hook.sh")
		if !maintenance.OnlyGuestsRemain(err) {
			r.T.Errorf("an update could not continue after: %v", err)
		}
		r.wantStarts("n1")
	})
}

func TestDrainReportsWhyEachTargetRefusesAndSucceedsAfterRepair(t *testing.T) {
	withDrainFixture(t, func(r drainFixture) {
		r.refuseArrivals("n2")
		repair := r.refuseArrivals("n3")
		r.wantError(r.drain(),
			"node n2 cannot accept guest 200: it would not start there: n2 is broken",
			"node n3 cannot accept guest 200: it would not start there: n3 is broken",
			"node n2 cannot accept guest 201", "node n3 cannot accept guest 201")
		r.Wait(2 * time.Minute) // until HA has reached its maximum backoff
		r.wantStarts("n1")
		repair()
		testutil.Must(r.T, r.drain())
		r.wantStarts("n1", "n3")
	})
}

func TestADrainFailsIfAContainerDoesNotStartOnItsTarget(t *testing.T) {
	withDrainFixture(t, func(r drainFixture) {
		r.writeScript(`[ "$2" != pre-start ]`)
		err := r.drain()
		r.wantError(err, "2 guest(s) are down after the drain of n1", "guest 200: its HA state on n", "is error",
			"container 201 is stopped after a failed migration")
		if maintenance.OnlyGuestsRemain(err) {
			r.T.Errorf("an update would continue after: %v", err)
		}
	})
}

package clustertest_test

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// phase says when an event can happen.
type phase int

const (
	// beforeStart is before the guest's first start.
	beforeStart phase = iota
	// afterStart is after its start, and after HA was enabled if the guest is to have it.
	afterStart
	// beforeFailure is directly before the node fails.
	beforeFailure
)

// event is an everyday change in the randomly generated history of a guest. Sauh may refuse it, but must accept it at
// least once in a test.
type event struct {
	name  string
	phase phase
	// appliesTo is nil if the event can happen to any guest.
	appliesTo func(*guest) bool
	do        func(*guest) error
}

func isVM(g *guest) bool { return g.isVM() }

func isManaged(g *guest) bool { return g.managed }

func hasLayout(l layout) func(*guest) bool { return func(g *guest) bool { return g.layout == l } }

// markingAtRisk wraps an event after which, if it is accepted, the guest may be unrecoverable.
func markingAtRisk(do func(*guest) error) func(*guest) error {
	return func(g *guest) error {
		err := do(g)
		g.atRisk = g.atRisk || err == nil
		return err
	}
}

func addDisk(i int, storage string) func(*guest) error {
	return func(g *guest) error { _, err := g.addDisk(i, cmp.Or(storage, g.storage()), ""); return err }
}

func insertCD(key, storage string) func(*guest) error {
	return func(g *guest) error { _, err := g.insertCD(key, storage); return err }
}

func connect(key, bridge string) func(*guest) error {
	return func(g *guest) error { return g.set(key, g.byKind("virtio", "name=e"+key)+",bridge="+bridge) }
}

var diskEvents = []event{
	{"disk moved to shared storage", beforeStart, hasLayout(onLocal), func(g *guest) error {
		if len(g.config().Disks()) > 1 {
			return nil
		}
		err := g.moveDisk(g.rootKey(), shared, g.rand.IntN(4) == 0)
		if err == nil {
			g.layout = onShared
		}
		return err
	}},
	{"second disk", beforeStart, nil, addDisk(1, "")},
	{"second disk on shared storage", beforeStart, nil, addDisk(2, shared)},
	{"unused volume", beforeStart, nil, func(g *guest) error {
		key, err := g.addDisk(3, pick(g.rand, shared, local, local, pool), "")
		if err != nil {
			return err
		}
		return g.delete(key)
	}},
	{"disk that is not replicated", beforeStart, (*guest).replicated, markingAtRisk(func(g *guest) error {
		_, err := g.addDisk(4, pool, ",replicate=0")
		return err
	})},
	{"EFI disk", beforeStart, canHaveEFI, func(g *guest) error {
		return g.set("bios", "ovmf", "efidisk0", g.storage()+":1")
	}},
	{"TPM", beforeStart, canHaveTPM, func(g *guest) error { return g.set("tpmstate0", g.storage()+":1,version=v2.0") }},
	{"snapshot", beforeStart, nil, func(g *guest) error { return g.snapshot("before") }},
	{"rollback", beforeStart, nil, func(g *guest) error {
		if err := g.snapshot("back"); err != nil {
			return err
		}
		n := g.node()
		return g.record(n.Task(n.API().Snapshots.Rollback(g.ctx(), g.id, "back", false)), "roll back")
	}},
	{"pending disk", afterStart, nil, addDisk(5, "")},
	{"pending disk on shared storage", afterStart, nil, addDisk(6, shared)},
	{"pending disk on local storage", afterStart, nil, addDisk(7, local)},
	{"stale replica", afterStart, (*guest).replicated, markingAtRisk(func(g *guest) error {
		g.c.StallReplication(g.id)
		return g.record(nil, "its replication stalls")
	})},
}

func canHaveEFI(g *guest) bool {
	_, err := os.Stat(qemu.VariablesTemplate(pveconf.EFIDisk{Type: "4m"}))
	return g.isVM() && err == nil
}

func canHaveTPM(g *guest) bool {
	_, err := exec.LookPath(qemu.TPMEmulator)
	return g.isVM() && err == nil
}

var fileEvents = []event{
	{"ISO on shared storage", beforeStart, isVM, insertCD("ide2", shared)},
	{"ISO on local storage", beforeStart, isVM, insertCD("ide0", local)},
	{"pending ISO on local storage", afterStart, isVM, insertCD("ide3", local)},
	{"vanished ISO", afterStart, isVM, func(g *guest) error {
		path, err := g.insertCD("sata0", shared)
		if err == nil && g.runsOn() != "" && g.rand.IntN(3) > 0 { // the change is no longer pending
			err = cmp.Or(g.stop(), g.start())
		}
		return cmp.Or(err, g.record(os.Remove(path), "the image is deleted from the share"))
	}},
	{"cloud-init", beforeStart, isVM, func(g *guest) error {
		return g.set("ide1", pick(g.rand, shared, local)+":cloudinit")
	}},
	{"hook script on shared storage", beforeStart, nil, func(g *guest) error { return g.setHookScript(shared) }},
	{"hook script on local storage", beforeStart, nil, func(g *guest) error { return g.setHookScript(local) }},
	{"hook script added later", afterStart, nil, func(g *guest) error { return g.setHookScript(local) }},
	{"cicustom on shared storage", beforeStart, isVM, func(g *guest) error { return g.setUserData(shared) }},
	{"cicustom on local storage", beforeStart, isVM, func(g *guest) error { return g.setUserData(local) }},
}

var otherEvents = []event{
	{"NIC", beforeStart, nil, connect("net0", "vmbr0")},
	{"NIC on a bridge of some nodes", beforeStart, nil, markingAtRisk(connect("net1", rareBridge))},
	{"pending NIC on a bridge of some nodes", afterStart, nil, markingAtRisk(connect("net2", rareBridge))},
	{"pending increase of memory", afterStart, nil, func(g *guest) error {
		return g.set("memory", pick(g.rand, "1280", "4096"))
	}},
	// `sauh ha check` cannot count on the memory that this frees, so with too little memory it would predict too few
	// recoveries.
	{"pending decrease of memory", afterStart, func(g *guest) bool { return !g.atRisk }, func(g *guest) error {
		return g.set("memory", "64")
	}},
	{"hibernation", afterStart, isVM, func(g *guest) error { return g.hibernate(pick(g.rand, shared, local)) }},
	{"hibernation and resume", afterStart, isVM, func(g *guest) error {
		if err := g.hibernate(pick(g.rand, shared, local)); err != nil {
			return err
		}
		return g.start()
	}},
	{"stop", afterStart, nil, (*guest).stop},
	{"migration", afterStart, hasLayout(onShared), func(g *guest) error { return g.migrate(g.otherNode().Name) }},
	{"migration to the replica", afterStart, hasLayout(synchronous), func(g *guest) error {
		from := g.node().Name
		err := g.migrate(g.replica)
		if err == nil {
			g.replica = from
		}
		return err
	}},
	{"preferred node", afterStart, isManaged, func(g *guest) error {
		return g.addRule("node-affinity", "nodes", g.node().Name+":2,"+g.otherNode().Name+":1", "resources", g.sid())
	}},
	{"required nodes", afterStart, isManaged, markingAtRisk(func(g *guest) error {
		nodes := g.node().Name + pick(g.rand, "", ","+g.otherNode().Name)
		return g.addRule("node-affinity", "nodes", nodes, "strict", "1", "resources", g.sid())
	})},
	{"interrupted task", beforeFailure, nil, func(g *guest) error {
		if g.has("lock") {
			return nil
		}
		return g.lock(pick(g.rand, "backup", "migrate", "snapshot", "snapshot-delete",
			g.byKind("suspending", "mounted")))
	}},
}

func (g *guest) addRule(kind string, pairs ...string) error {
	rule := api.Section{Type: kind, ID: fmt.Sprintf("rule%s-%d", g.id, len(g.history)), Values: toMap(pairs)}
	return g.record(g.node().API().Rules.AddRule(g.ctx(), rule), "add %s rule %v", kind, rule.Values)
}

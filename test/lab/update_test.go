//go:build lab

package labtest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/apttest"
)

// buildPackages creates two versions of a package. Like Sauh's own, the second restarts the agent and needs a reboot.
// Its installation waits while the node has a file hold-NODE on the NAS.
const buildPackages = `set -e
mkdir -p /srv/nas/apt /tmp/package/DEBIAN
cd /tmp/package
for version in 1 2; do
	printf 'Package: probe-tool\nVersion: %s\nArchitecture: all\nMaintainer: test\nDescription: test\n' $version >DEBIAN/control
	dpkg-deb --build . /srv/nas/apt/$version.deb
	cat >DEBIAN/postinst <<'END'
#!/bin/sh
touch /srv/nas/installing-$(hostname)
while [ -e /srv/nas/hold-$(hostname) ]; do sleep 0.1; done
pkill -xf '[^ ]*sauh agent'
touch /run/reboot-required
END
	chmod 755 DEBIAN/postinst
done
`

// offerUpdate gives each node a signed APT repository with one upgrade. A node's changes never reach the host.
func (r *testLab) offerUpdate() {
	r.t.Helper()
	publisher, apt := apttest.NewPublisher(r.t), filepath.Join(r.NAS(), "apt")
	r.Shell("n1", buildPackages)
	publisher.Publish(apt+"/repo", apt+"/1.deb", apt+"/2.deb")
	for _, n := range r.names {
		r.Shell(n, `rm -f /etc/apt/sources.list /etc/apt/sources.list.d/* && dpkg -i /srv/nas/apt/1.deb &&
sauh package source file:/srv/nas/apt/repo /srv/nas/apt/repo/sauh.asc /`)
	}
}

func (r *testLab) installedVersions() (versions string) {
	for _, n := range r.names {
		versions += r.Shell(n, `dpkg-query --show -f '${Version}:${db:Status-Status};' probe-tool`)
	}
	return versions
}

// awaitUpdate waits until the update, as any node sees it, is as ok wants. It must not fail unless ok expects that.
func (r *testLab) awaitUpdate(what string, ok func(rollout.Update) bool) (u rollout.Update) {
	r.t.Helper()
	r.Eventually("the update "+what, 4*waitTimeout, func() (err error) {
		for _, n := range r.names {
			if u, err = r.API(n).LastUpdate(r.ctx(time.Second)); err == nil && ok(u) {
				return nil
			}
		}
		if err == nil && u.State == rollout.Failed {
			r.t.Fatalf("the update has failed: %s", u.Error)
		}
		return fmt.Errorf("%+v, %w", u, err)
	})
	return u
}

func inState(state string) func(rollout.Update) bool {
	return func(u rollout.Update) bool { return u.State == state }
}

// oneNodeAtATime fails the test if a node sees two nodes offline, or loses quorum.
func (r *testLab) oneNodeAtATime() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			offline := slices.DeleteFunc(slices.Clone(r.names), func(n string) bool {
				_, err := r.API(n).LastUpdate(r.ctx(attemptTimeout))
				return err == nil
			})
			if len(offline) > 1 {
				r.t.Errorf("%s: %v are down at once", clock(), offline)
				return
			}
		}
	})
	stop = func() { cancel(); wg.Wait() }
	r.t.Cleanup(stop)
	return stop
}

func (r *testLab) mustHaveRebooted(counts ...int) {
	r.t.Helper()
	for i, n := range r.names {
		if resets := r.Node(n).Resets; len(resets) != counts[i] {
			r.t.Errorf("%s has rebooted %d times, want %d: %+v", n, len(resets), counts[i], resets)
		}
	}
}

func TestAnUpdateRebootsEveryNodeAndRestartsNoVM(t *testing.T) {
	r := open(t)
	r.offerUpdate()
	r.ownStorage()
	r.Must("n1", "cluster address set "+lab.FloatingAddress)
	address := r.useAddress()
	homes := map[*guest]string{r.Guest(101).On("n1").WithHA(): "n1", r.Guest(102).On("n2"): "n2"}
	r.Must("n1", "vm disk move 102 virtio0 --delete --storage own --format raw")
	r.Must("n1", "replication add 102 --to n3 --schedule "+distantSchedule())
	r.SyncNow("n2", "102-0")
	moving := r.ProbeContainer(103, "n3", nil)
	staying := r.ProbeContainer(104, "n2", map[string]string{"mp0": "/tmp,mp=/mnt"})
	boots, ledgers := map[*guest]string{}, map[*guest]*writeVerifier{}
	for g := range homes {
		boots[g], ledgers[g] = g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	}

	refused := r.Sauh("n1", "cluster update --yes")
	t.Log(refused)
	for _, want := range []string{
		"probe-tool", "restarts twice", "guest 104 on n2 cannot migrate; stop it, or add --shutdown",
	} {
		if !strings.Contains(refused.String(), want) {
			t.Errorf("the plan lacks %q", want)
		}
	}
	stop := r.oneNodeAtATime()
	run := r.HowTo("update.md", "Run an update")
	run.Step("n1", "--dry-run", "--dry-run --shutdown")
	run.Step("n1", "update", "update --shutdown --yes --no-wait")
	r.Refused("n2", "cluster update --yes", "an update is running")
	r.awaitUpdate("is done", inState(rollout.Done))
	stop()
	t.Log(r.HowTo("update.md", "Follow an update").Run("n3"))

	r.mustHaveRebooted(1, 1, 1)
	if got := r.installedVersions(); got != strings.Repeat("2:installed;", 3) {
		t.Errorf("installed versions: %s", got)
	}
	for g, home := range homes {
		if row, err := g.Find(); err != nil || row.Node != home || g.MustRespond(waitTimeout).BootID != boots[g] {
			t.Errorf("guest %s has restarted or is not back on %s: %+v, %v", g.id, home, row, err)
		}
		ledgers[g].MustProgress(waitTimeout)
		ledgers[g].MustBeIntact()
	}
	moving.MustBe("running", "n3", attemptTimeout)
	staying.MustBe("running", "n2", attemptTimeout)
	address.movesFrom("", "the update")
	if out := r.Must("n1", "cluster update").out + r.Must("n1", "ha status").out; !strings.Contains(out,
		"up to date") ||
		strings.Contains(out, "maintenance") {
		t.Errorf("after the update:\n%s", out)
	}
}

func TestAnUpdateStopsAtAPowerCutAndWaitsForAnotherNode(t *testing.T) {
	r := open(t)
	r.offerUpdate()
	g := r.Guest(101).On("n2")
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	hold := func(node string) (awaitInstallation, release func()) {
		file := filepath.Join(r.NAS(), "hold-"+node)
		testutil.Must(t, os.WriteFile(file, nil, 0o644))
		return func() {
			r.Eventually(node+" installs", waitTimeout, func() error {
				_, err := os.Stat(filepath.Join(r.NAS(), "installing-"+node))
				return err
			})
		}, func() { testutil.Must(t, os.Remove(file)) }
	}
	awaitN2, releaseN2 := hold("n2")
	awaitN3, releaseN3 := hold("n3")
	r.Refused("n1", "cluster update resume", "no update has failed")
	r.Must("n1", "cluster update --yes --no-wait")

	awaitN2()
	r.PowerOff("n2")
	releaseN2()
	r.PowerOn("n2")
	if u := r.awaitUpdate("fails", inState(rollout.Failed)); !strings.Contains(u.Error, "n2, step upgrade") {
		t.Errorf("the error is %q", u.Error)
	}
	r.AwaitHealthy()
	if got := r.installedVersions(); got != "1:installed;2:half-configured;1:installed;" {
		t.Errorf("installed versions: %s", got)
	}
	r.Refused("n1", "cluster update --yes", "restarted unexpectedly", "update resume")
	r.HowTo("update.md", "Continue after a failure").Step("n1", "resume", "resume --no-wait")

	awaitN3()
	r.PowerOff("n1") // on which the update was started
	r.Eventually("n3 sees the node go offline", waitTimeout, func() error {
		if slices.ContainsFunc(r.Cluster("n3").Nodes, func(n api.NodeStatus) bool { return !n.Online }) {
			return nil
		}
		return fmt.Errorf("all are online")
	})
	releaseN3()
	r.awaitUpdate("waits for n1", func(u rollout.Update) bool {
		return u.Nodes[1].Step == rollout.Reboot && strings.Contains(u.Nodes[1].Waiting, "n1 is offline")
	})
	r.mustHaveRebooted(0, 1, 0)
	r.PowerOn("n1")
	r.awaitUpdate("is done", inState(rollout.Done))
	r.mustHaveRebooted(1, 1, 1)
	if got := r.installedVersions(); got != strings.Repeat("2:installed;", 3) ||
		g.MustRespond(waitTimeout).BootID != boot {
		t.Errorf("the guest has restarted, or not all packages are installed: %s", got)
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

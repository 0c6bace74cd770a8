//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/ceph"
)

// checkCeph returns an error unless a node sees Ceph as healthy.
func (r *testLab) checkCeph(node string) error {
	status, err := r.API(node).CephStatus(r.ctx(waitTimeout))
	if err != nil {
		return err
	}
	s, err := ceph.ParseStatus(status)
	// Ceph averages heartbeat times over up to 15 minutes, so this warning outlasts an outage.
	slowPing := func(reason string) bool { return strings.HasPrefix(reason, "Slow OSD heartbeats") }
	if len(s.Reasons) > 0 && len(slices.DeleteFunc(slices.Clone(s.Reasons), slowPing)) == 0 {
		s.Health = ceph.Healthy
	}
	if err == nil && !s.Ready() {
		err = errors.New(s.String())
	}
	return err
}

const setUpCeph = "ceph setup --osd /var/lib/ceph/disk --osd-size 4G --small --pool "

// setUpOwnCeph runs `sauh ceph setup`, which also adds a storage. more are extra flags.
func (r *testLab) setUpOwnCeph(storage, more string) {
	r.t.Helper()
	began := time.Now()
	r.Must("n1", setUpCeph+storage+more)
	r.t.Logf("Ceph is healthy after %s", time.Since(began).Round(time.Millisecond))
}

// purgeCeph removes what setUpOwnCeph created.
func (r *testLab) purgeCeph(storage string) {
	r.t.Helper()
	r.AwaitHealthy()
	r.Must("n1", "storage remove "+storage)
	r.Must("n1", "ceph purge --destroy-all-data")
}

// cephMemory returns the resident memory of a node's Ceph daemons in MiB. Shared pages count once.
func (r *testLab) cephMemory(node string) int {
	r.t.Helper()
	out := r.Shell(node, `for p in $(cat /sys/fs/cgroup/sauh/ceph/*/cgroup.procs); do cat /proc/$p/smaps_rollup; `+
		`done | awk '/^Pss:/ {n += $2} END {print int(n / 1024)}'`)
	mib, err := strconv.Atoi(strings.TrimSpace(out))
	if err != nil {
		r.t.Fatal(err)
	}
	return mib
}

// One command sets up Ceph, which then holds a guest's disk through the loss of an agent and of a node.
func TestCephSetupSurvivesNodeLossAndReturn(t *testing.T) {
	r := open(t)
	r.Refused("n1", "ceph status", "no Ceph configuration", "sauh ceph setup")
	r.Refused("n1", "ceph mon create", "Ceph is not set up in this cluster")
	r.setUpOwnCeph("own", "")
	total := 0
	for _, n := range r.names {
		total += r.cephMemory(n)
	}
	t.Logf("the Ceph daemons use %d MiB", total)
	r.Refused("n2", "ceph setup --osd /var/lib/ceph/other --osd-size 4G", "Ceph is already set up")
	r.Refused("n2", "ceph purge --destroy-all-data", "storage own uses this Ceph cluster")

	g := r.Guest(146).On("n1")
	l := g.StartWriteVerifier()
	r.switchToNodeKeys(l)
	r.Must("n1", "vm disk move 146 virtio0 --delete --storage own")
	r.Must("n1", "ceph pool destroy early --remove-storages")
	l.MustProgress(waitTimeout)
	g.Migrate("n1", "n2", true) // each opens the disk with its own key
	l.MustProgress(waitTimeout)
	// not a cluster member
	r.Shell("n1", "ceph auth rm client.sauh.node.n3 && ceph auth get-or-create client.sauh.node.n9")
	r.Shell("n3", "! rbd --id sauh.node.n3 ls own 2>/dev/null")
	l.MustProgress(waitTimeout)

	daemons := func() string { return r.Shell("n3", "cat /sys/fs/cgroup/sauh/ceph/*/cgroup.procs") }
	before := daemons()
	r.Signal("n3", "sauh-agent", 9)
	r.AwaitAgents("n3")
	r.AwaitHealthy()
	if now := daemons(); now != before {
		t.Errorf("Ceph's daemons exited with the agent: %q, previously %q", now, before)
	}
	r.Eventually("n3 has a new key, and non-members have none", waitTimeout, func() error {
		if out := r.Shell("n3", "rbd --id sauh.node.n3 ls own 2>&1 | grep -v ^sauh-health$; ceph auth ls 2>/dev/null "+
			"| grep sauh.node.n9 || true"); strings.TrimSpace(out) != "vm-146-disk-0" {
			return errors.New(out)
		}
		return nil
	})
	r.PowerOff("n3")
	l.MustProgress(waitTimeout)
	r.PowerOn("n3")
	took := r.Eventually("Ceph is healthy again", waitTimeout, func() error { return r.checkCeph("n1") })
	t.Logf("healthy %s after its node was powered on", took.Round(time.Millisecond))
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	r.Must("n2", "api put /nodes/n2/ceph/pool/own size=2")
	r.Eventually("the pool has two replicas", waitTimeout, func() error {
		if out := r.Must("n1", "ceph pool list").out; !strings.Contains(strings.Join(strings.Fields(out), " "),
			" own 2 2 ") {
			return errors.New(out)
		}
		return nil
	})
	r.Must("n1", "vm disk move 146 virtio0 --delete --storage nas")
	r.purgeCeph("own")
}

// switchToNodeKeys switches a pool from a shared key to per-node keys while a guest runs on it.
func (r *testLab) switchToNodeKeys(l *writeVerifier) {
	r.t.Helper()
	r.Must("n1", "ceph pool create early --pgs 8 --no-storage")
	r.Must("n1", "storage add rbd early --pool early")
	r.Must("n1", "vm disk move 146 virtio0 --delete --storage early")
	r.Refused("n1", "storage set early --username nobody", "while a storage has guest disks")
	r.Must("n1", "storage set early --username sauh.nodes")
	r.Eventually("n2 has a key for it", waitTimeout, func() error {
		if out := r.Shell("n2",
			"rbd --id sauh.node.n2 ls early 2>&1 | grep -v ^sauh-health$ || true"); strings.TrimSpace(out) !=
			"vm-146-disk-0" {
			return errors.New(out)
		}
		return nil
	})
	l.MustProgress(waitTimeout)
	for _, move := range [][]string{{"n1", "n2"}, {"n2", "n1"}} {
		l.g.Migrate(move[0], move[1], true)
		l.MustProgress(waitTimeout)
	}
	r.Refused("n1", "storage set early --delete username", "while a storage has guest disks")
}

// loopDevice gives a node a file-backed 4 GiB disk until the end of the test.
func (r *testLab) loopDevice(node string) string {
	r.t.Helper()
	file := filepath.Join(r.t.TempDir(), "disk")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		r.t.Fatal(err)
	}
	if err := os.Truncate(file, 4<<30); err != nil {
		r.t.Fatal(err)
	}
	out, err := exec.Command("losetup", "--find", "--show", file).Output()
	if err != nil {
		r.t.Skip("needs a loop device: ", err)
	}
	device := strings.TrimSpace(string(out))
	r.t.Cleanup(func() { _ = exec.Command("losetup", "--detach", device).Run() })
	number, err := strconv.Atoi(strings.TrimPrefix(device, "/dev/loop"))
	if err != nil {
		r.t.Fatal(err)
	}
	r.Shell(node, fmt.Sprintf("mknod /dev/sdx b 7 %d", number))
	return "/dev/sdx"
}

// Every kind of Ceph component can be added, moved, removed and recreated.
func TestCephAdministration(t *testing.T) {
	r := open(t)
	device := r.loopDevice("n1")
	r.Shell("n3", "echo precious >/var/lib/ceph/disk")
	r.Refused("n1", setUpCeph+"own", "nothing was created: n3: /var/lib/ceph/disk exists and is not a block device")
	r.Shell("n3", "rm /var/lib/ceph/disk")
	r.Must("n1", "node label n3 --rack r3") // determines the CRUSH location of its first OSD
	r.Must("n1", "ceph init --small")       // the state that an interrupted setup may leave
	r.Must("n1", "ceph mon create")
	r.setUpOwnCeph("own", " --resume")
	awaitHealthy := func(what string) {
		t.Helper()
		t.Logf("%s: healthy after %s", what, r.Eventually("Ceph is healthy after "+what, waitTimeout, func() error {
			return r.checkCeph("n1")
		}).Round(time.Millisecond))
	}

	// Each node has its own key, which opens only the pools of its storages.
	r.Must("n2", "ceph pool create other --pgs 8 --no-storage")
	r.Refused("n1", "storage add rbd wrong --pool nowhere", "nowhere")
	r.Shell("n3",
		"rbd --id sauh.node.n3 ls own && ! rbd --id sauh.node.n3 ls other 2>/dev/null && ! ls /etc/ceph/*sauh.node.n1*")
	r.Refused("n1", "ceph pool destroy nowhere", "pool nowhere does not exist (available pools: ")
	r.Refused("n1", "ceph pool destroy own", "storage own uses pool own")
	r.Must("n1", "ceph pool destroy other")

	volume := strings.TrimSpace(r.Must("n1", "storage alloc own 150 64M").out)
	r.Shell("n1", "rbd bench --io-type write --io-size 4M --io-total 64M own/vm-150-disk-0 >/dev/null")
	r.Refused("n1", "ceph where nas:150/vm-150-disk-0.raw", "is not on a storage of this Ceph cluster")
	r.Refused("n1", "node label n1 --rack n2", "is not a valid Ceph rack name")
	r.Must("n1", "node label n1 --rack r1")
	r.Must("n1", "ceph crush rack n2 r2")
	awaitHealthy("racks")
	r.Must("n1", "ceph restart --node n2")
	awaitHealthy("a restart")
	if rule := r.Shell("n1", "ceph osd pool get own crush_rule"); rule != "crush_rule: sauh-racks" {
		t.Errorf("the failure domain is %q", rule)
	}
	placement := r.Must("n3", "ceph where "+volume).out
	for i, n := range r.names {
		if !regexp.MustCompile(fmt.Sprintf(`(?m)^osd\.\d +%s +r%d +16 `, n, i+1)).MatchString(placement) {
			t.Errorf("not all 16 objects have a replica in rack r%d on %s:\n%s", i+1, n, placement)
		}
	}
	r.Must("n1", "storage free "+volume)

	r.Shell("n1", "mkswap "+device)
	r.Refused("n1", "ceph osd create "+device, "/dev/sdx contains data (swap)", "wipefs --all /dev/sdx")
	r.Shell("n1", "wipefs --all "+device)
	r.Must("n1", "ceph osd create "+device)
	awaitHealthy("a fourth OSD")
	id := strings.TrimSpace(r.Shell("n1", "ls /var/lib/ceph/sauh | grep osd.3"))
	r.Refused("n2", "ceph osd destroy "+id, "node n2 has no osd.3")
	r.Must("n1", "ceph osd out 3")
	// Ceph's status may still predate marking the OSD out.
	r.Eventually("the OSD is empty and destroyed", waitTimeout, func() error {
		out := r.Sauh("n1", "ceph osd destroy 3 --cleanup")
		if out.code == 0 {
			return nil
		}
		if !strings.Contains(out.err, "still holds required data") {
			t.Fatal(out.err)
		}
		return errors.New(out.err)
	})
	awaitHealthy("an OSD destroyed")
	if left := r.Shell("n1", "wipefs --noheadings "+device); left != "" {
		t.Errorf("the disk of a destroyed OSD still contains %q", left)
	}

	for _, kind := range []string{"mgr", "mon"} {
		r.Must("n1", "ceph "+kind+" destroy --node n3")
		r.Refused("n1", "ceph "+kind+" destroy --node n3", "node n3 has no "+kind+".n3")
		r.Must("n1", "ceph "+kind+" create --node n3")
		r.Refused("n1", "ceph "+kind+" create --node n3", "node n3 already has "+kind+".n3")
	}
	awaitHealthy("a new manager and a new monitor")

	r.Refused("n1", "ceph forget n3", "node n3 has running Ceph daemons")
	r.PowerOff("n3")
	r.Eventually("n3 is removed from Ceph", waitTimeout, func() error {
		if out := r.Sauh("n1", "ceph forget n3"); out.code != 0 {
			return errors.New(out.err)
		}
		return nil
	})
	if left := r.Shell("n1", "ceph osd tree; ceph mon dump; ceph auth ls; cat /etc/ceph/ceph.conf"); regexp.MustCompile(
		`host n3|mon\.n3|mgr\.n3|10\.10\.2\.3`,
	).MatchString(left) {
		t.Errorf("Ceph still lists n3:\n%s", left)
	}
	if rule := r.Shell("n1", "ceph osd pool get own crush_rule"); rule != "crush_rule: replicated_rule" {
		t.Errorf("with two racks the failure domain is %q", rule)
	}
	r.PowerOn("n3")
	r.AwaitAgents("n3")
	for _, kind := range []string{"osd", "mgr", "mon"} { // the node has returned after all
		name := strings.TrimPrefix(strings.TrimSpace(r.Shell("n3", "ls /var/lib/ceph/sauh | grep ^"+kind)), kind+".")
		if kind != "osd" {
			name = ""
		}
		r.Must("n1", "ceph "+kind+" destroy "+name+" --node n3")
	}
	r.purgeCeph("own")
	r.Must("n1", "node label n1 --rack=")
}

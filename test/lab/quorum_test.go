//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

func TestWithoutAQuorumReadsWorkAndWritesAreRefused(t *testing.T) {
	r := open(t)
	managed, unmanaged := r.Guest(100).On("n1").WithHA(), r.Guest(101).On("n1")
	r.Must("n1", "vm create 118 --name idle --memory 64")
	r.Shell("n1", "mkdir -p /srv/nas/spare")
	r.Must("n1", "storage add dir spare --path /srv/nas/spare --shared --late-writes no")
	before := r.dumpConfig()
	boot, was, unmanagedWas := managed.MustRespond(waitTimeout).BootID, managed.QEMU(), unmanaged.QEMU()
	unmanagedLedger, managedLedger := unmanaged.StartWriteVerifier(), managed.StartWriteVerifier()

	r.PowerOff("n3")
	since := r.PowerOff("n2")
	// The leader may be powered off, or may not have noticed yet that it is isolated.
	r.mustRefuseWrite(unmanaged)
	r.Eventually("n1 reports that it has no quorum", waitTimeout, func() error {
		if r.Cluster("n1").Quorate {
			return errors.New("it still reports quorum")
		}
		return nil
	})
	if st := r.Cluster("n1"); st.ExpectedVotes != 3 || st.Quorum != 2 || len(st.Nodes) != 3 {
		t.Errorf("cluster status without quorum: %+v", st)
	}
	for line, want := range reads() {
		if a := r.Must("n1", line); !strings.Contains(a.out, want) {
			t.Errorf("want %q in the output: %s", want, a)
		}
	}
	for line, want := range writes() {
		a := r.Refused("n1", line, want)
		t.Logf("sauh %s: %s", line, strings.TrimSpace(a.err))
		r.Record("write refused", a.took)
	}
	r.Record("guest frozen", r.Logged("n1", guardUnit, since, "guest is now frozen", "guest=100").Sub(since))
	r.Throughout(2*time.Second, "the HA guest is frozen and the other one runs", func() error {
		if p, q := managed.QEMU(), unmanaged.QEMU(); !p.frozen || q.frozen {
			return fmt.Errorf("%v and %v", &p, &q)
		}
		return nil
	})
	if row, err := managed.FindAt("n1"); err != nil || !row.Frozen {
		t.Errorf("the HA guest is listed as %+v, %v", row, err)
	}
	unmanagedLedger.MustProgress(waitTimeout)

	r.PowerOn("n2")
	poweredOn := r.PowerOn("n3")
	r.Eventually("n1 accepts writes again", waitTimeout, func() error { return r.write(unmanaged, "written") })
	r.Record("writes accepted again", time.Since(poweredOn))
	if err := r.write(unmanaged, ""); err != nil {
		t.Error(err)
	}
	managedLedger.MustProgress(waitTimeout)
	t.Logf("the HA guest resumed %v after the others had booted", time.Since(poweredOn).Round(time.Millisecond))
	if p := managed.QEMU(); p.pid != was.pid || p.frozen {
		t.Errorf("the HA guest's process changed from %v to %v", &was, &p)
	}
	if now := managed.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the HA guest rebooted")
	}
	if q := unmanaged.QEMU(); q.pid != unmanagedWas.pid || !q.frozenAt.IsZero() {
		t.Errorf("the non-HA guest's process changed from %v to %v", &unmanagedWas, &q)
	}
	r.Record("guest stall", longestStall(unmanagedLedger.MustBeIntact()))
	managedLedger.MustBeIntact()
	r.AwaitHealthy()
	if now := r.dumpConfig(); now != before {
		t.Errorf("something was changed. Before:\n%s\nafter:\n%s", before, now)
	}
}

// reads are command lines that work without a quorum, and what they print.
func reads() map[string]string {
	return map[string]string{
		"vm list":        "probe101",
		"vm config 101":  "virtio0: nas:101/vm-101-disk-0.raw",
		"vm status 101":  "running",
		"cluster status": "Total votes",
		"pvecm status":   "Quorate:          No",
		"ha list":        "vm:100",
		"ha status":      "vm:100",
		"storage list":   "nas",
		"node list":      "n1",
		"node status":    "n1",
		"task list":      "qmcreate",
	}
}

// writes returns command lines that need a quorum, and their errors without one.
func writes() map[string]string {
	const none = "no quorum"
	return map[string]string{
		"vm create 150 --memory 64":             none,
		"vm set 101 --name changed":             none,
		"vm start 118":                          none,
		"vm destroy 118":                        none,
		"vm migrate 101 --to n2 --online":       none,
		"vm stop 100":                           none,
		"vm shutdown 100":                       none,
		"ha add vm:101":                         none,
		"ha set vm:100 --state stopped":         none,
		"ha remove vm:100":                      none,
		"storage add dir other --path /srv/nas": none,
		"storage remove spare":                  none,
		"cluster key":                           none,
		"cluster remove n3":                     none,
		"cluster leave":                         "n1 still owns guests",
		"cluster create another":                "already a member",
	}
}

// dumpConfig returns the whole configuration as text.
func (r *testLab) dumpConfig() string {
	r.t.Helper()
	var b strings.Builder
	for _, line := range []string{
		"vm config 100", "vm config 101", "vm config 118", "ha list", "storage list --output json",
	} {
		out := r.Must("n1", line).out
		if strings.HasPrefix(line, "storage") {
			out = regexp.MustCompile(`\d+`).ReplaceAllString(out, "N") // capacities change
		}
		// The test itself changes descriptions to probe whether writes work.
		b.WriteString(line + "\n" + regexp.MustCompile(`(?m)^description:.*\n\s*`).ReplaceAllString(out, ""))
	}
	return b.String()
}

// write changes a guest's description; "" deletes it.
func (r *testLab) write(g *guest, description string) error {
	set, del := map[string]string{"description": description}, []string(nil)
	if description == "" {
		set, del = nil, []string{"description"}
	}
	return r.API("n1").SetGuestConfig(r.ctx(waitTimeout), "n1", g.id, set, del, "")
}

// mustRefuseWrite checks that a write fails with the no-quorum error, and not with a timeout.
func (r *testLab) mustRefuseWrite(g *guest) {
	r.t.Helper()
	begin := time.Now()
	if err := r.write(g, "changed"); !errors.Is(err, model.ErrNoQuorum) {
		r.t.Errorf("a write right after quorum was lost: %v", err)
	}
	r.Record("write refused", time.Since(begin))
}

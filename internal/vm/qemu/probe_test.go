package qemu

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

func TestTimeoutDoesNotRuleOutKVM(t *testing.T) {
	const s = time.Second
	took := func(elapsed, cpu, work time.Duration) bootResult {
		return bootResult{bootProgress: bootProgress{elapsed, cpu, work}}
	}
	quick, hangs := took(s/5, s/5, 0), took(time.Hour, s, 0)
	for _, c := range []struct {
		name                string
		kvm, tcg            []bootResult // what each boot would take; the last one repeats
		want                string
		conclusive, delayed bool
	}{
		{"idle server", []bootResult{quick}, nil, KVM, true, false},
		{"busy server", []bootResult{took(40*s, s/5, 0)}, nil, KVM, true, true},
		{"timeout, then success", []bootResult{hangs, quick}, []bootResult{quick}, KVM, true, true},
		{"long overload", []bootResult{hangs, hangs, hangs, quick}, []bootResult{took(30*s, s/5, 0)}, KVM, true, true},
		{"emulated node", []bootResult{took(50*s, 40*s, 3*s)}, []bootResult{took(6*s, 5*s, 0)}, KVM, true, true},
		{"KVM interprets instructions", []bootResult{took(20*s, 20*s, 19*s)}, []bootResult{quick}, TCG, true, true},
		{"KVM hangs", []bootResult{hangs}, []bootResult{quick}, TCG, false, true},
		{"KVM is refused", []bootResult{{outcome: bootFailed}}, []bootResult{quick}, TCG, false, false},
		{"TCG times out once", []bootResult{{outcome: bootFailed}}, []bootResult{hangs, quick}, TCG, false, true},
	} {
		boots, delayed := map[string][]bootResult{KVM: c.kvm, TCG: c.tcg}, false
		p := prober{hasKVM: true, undecided: func(string) { delayed = true }}
		p.boot = func(_ context.Context, accel string, limit time.Duration, slow func(bootProgress) bool) bootResult {
			r := boots[accel][0]
			if len(boots[accel]) > 1 {
				boots[accel] = boots[accel][1:]
			}
			if slow != nil && slow(r.bootProgress) {
				r.outcome = bootTooSlow
			} else if r.elapsed > limit {
				r.outcome = bootUnfinished
			}
			return r
		}
		got, conclusive, err := p.run(t.Context())
		if err != nil || got.Name != c.want || conclusive != c.conclusive || delayed != c.delayed {
			t.Errorf("%s: got %+v, conclusive %v, delayed %v, %v", c.name, got, conclusive, delayed, err)
		}
	}
}

func TestShareAccelIgnoresProbeResultOfEarlierBoot(t *testing.T) {
	reason := "too slow"
	if _, err := os.Stat(kvmDevice); err != nil {
		reason = noKVM
	}
	for bootID, want := range map[string]bool{testutil.Value(sys.BootID())(t): true, "earlier": false} {
		host, node := t.TempDir(), t.TempDir()
		c := accelCache{QEMU: "10", Kernel: "6", BootID: bootID, Accel: Accel{TCG, reason}, Conclusive: true}
		testutil.Must(t, os.WriteFile(filepath.Join(host, accelFile), testutil.Value(json.Marshal(c))(t), 0o600))
		testutil.Must(t, ShareAccel(host, node, "node"))
		c.BootID = "node"
		if got, ok := cachedAccel(filepath.Join(node, accelFile), c); ok != want || ok && got != c.Accel {
			t.Errorf("boot %s: got %+v, %v; want it shared: %v", bootID, got, ok, want)
		}
	}
}

func TestAcceleratorProbeBootOutcomes(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	steps := filepath.Join(dir, KVM+".out")
	for _, c := range []struct {
		script string
		limit  time.Duration
		want   bootOutcome
		reason string
	}{
		{"printf SPLXW >" + steps + "; exit 33", time.Minute, bootPassed, ""},
		{"echo no permission >&2; exit 1", time.Minute, bootFailed, "no permission"},
		{"echo 'KVM internal error. Suberror: 1' >&2; exec sleep 600", time.Minute, bootFailed, "Suberror: 1"},
		{"printf SPLX >" + steps + "; while :; do :; done", time.Minute, bootTooSlow, "slower than emulation"},
		{"exec sleep 600", 100 * time.Millisecond, bootUnfinished, "did not read its disk within 100ms"},
	} {
		script := []byte("#!/bin/sh\n" + c.script)
		if err := os.WriteFile(filepath.Join(dir, Binary), script, 0o700); err != nil { //nolint:gosec // a program
			t.Fatal(err)
		}
		got := probeGuest{dir}.boot(t.Context(), KVM, c.limit, func(b bootProgress) bool {
			return b.workCPU > 0 && c.want == bootTooSlow
		})
		if got.outcome != c.want || !strings.Contains(got.reason, c.reason) {
			t.Errorf("%s: got %+v", c.script, got)
		}
	}
}

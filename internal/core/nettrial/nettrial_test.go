package nettrial_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/nettrial"
)

const (
	s     = time.Second
	tick  = 50 * time.Millisecond
	never = time.Hour
)

// scenario is a simulated node. Its fields are the times from which the reload has ended, the connectivity probes
// succeed, and the node's HA lease is renewed again.
type scenario struct {
	nettrial.Conditions
	reload, probes, store time.Duration
	err                   error
}

func (w scenario) run(trial *nettrial.Trial) (nettrial.Verdict, nettrial.Observation) {
	deadline := w.LeaseLeft
	for now := time.Duration(0); ; now += tick {
		if now >= w.store && now%w.Lease.Renew == 0 {
			deadline = now + w.Lease.Lease
		}
		o := nettrial.Observation{
			Elapsed: now, LeaseLeft: deadline - now, Critical: w.Critical, Reloaded: now >= w.reload,
		}
		if o.Reloaded {
			o.Err, o.Probed = w.err, now%(5*tick) == 0
		}
		if o.Probed && now < w.probes {
			o.Lost = []string{"n2"}
		}
		if v := trial.Step(o); v != (nettrial.Verdict{}) {
			return v, o
		}
	}
}

func TestVerdicts(t *testing.T) {
	node := func(critical bool, left, wait time.Duration) nettrial.Conditions {
		return nettrial.Conditions{
			Lease: lease.DefaultParams(), LeaseLeft: left, CheckTook: s / 2, Wait: wait, Critical: critical,
		}
	}
	ha := node(true, 10*s, 0)
	for name, tc := range map[string]struct {
		scenario
		rollback string
		at       time.Duration
	}{
		"a harmless change":      {scenario{ha, s, 0, 0, nil}, "", 2 * s},
		"LACP on one network":    {scenario{ha, s, 8 * s, 0, nil}, "", 9 * s},
		"a short outage of both": {scenario{ha, s, 3 * s, 3 * s, nil}, "", 4 * s},
		"one network lost":       {scenario{ha, s, never, 0, nil}, "no connection to n2 after 11s", 11 * s},
		"both networks lost": {
			scenario{ha, s, never, never, nil}, "n2, and the node's lease had only 4.5s", 11 * s / 2,
		},
		"only the store lost":         {scenario{ha, s, 0, never, nil}, "could not renew", 11 * s / 2},
		"a failed reload":             {scenario{ha, s, 0, 0, errors.New("no such port")}, "failed: no such port", s},
		"a hung reload, disconnected": {scenario{ha, never, never, never, nil}, "had not finished", 11 * s / 2},
		"a hung reload, connected":    {scenario{ha, never, 0, 0, nil}, "had not finished after 20s", 20 * s},
		"STP without a longer wait":   {scenario{node(false, 10*s, 0), s, 30 * s, 30 * s, nil}, "lease", 11 * s / 2},
		"STP with a longer wait":      {scenario{node(false, 10*s, 60*s), s, 30 * s, 30 * s, nil}, "", 31 * s},
		"a longer wait and HA guests": {scenario{node(true, 10*s, 60*s), s, 30 * s, 30 * s, nil}, "lease", 11 * s / 2},
		"repair of an isolated node":  {scenario{node(true, -s, 0), s, 0, never, nil}, "", 2 * s},
	} {
		trial, err := nettrial.New(tc.Conditions)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		v, o := tc.run(trial)
		if v.Keep != (tc.rollback == "") || !strings.Contains(v.Rollback, tc.rollback) || o.Elapsed != tc.at {
			t.Errorf("%s: got %+v at %v, want %q at %v", name, v, o.Elapsed, tc.rollback, tc.at)
		}
	}
}

func TestARollbackLeavesTimeBeforeGuestsFreeze(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string, most time.Duration) time.Duration {
			return tick * time.Duration(rapid.IntRange(0, int(most/tick)).Draw(t, name))
		}
		p, _ := lease.Profile(rapid.SampledFrom([]string{lease.ProfileDefault, lease.ProfileFast}).Draw(t, "profile"))
		w := scenario{
			Lease: p, LeaseLeft: p.Lease - draw("age", p.Lease/2), CheckTook: draw("check", 3*s),
			Wait:     draw("wait", 60*s),
			Critical: true,
			reload:   draw("reload", 30*s), probes: draw("probes", 30*s), store: draw("store", 30*s),
		}
		trial, err := nettrial.New(w.Conditions)
		if errors.Is(err, model.ErrUnavailable) {
			return
		}
		v, o := w.run(trial)
		if need := p.FreezeMargin + w.CheckTook + 2*p.Renew; o.LeaseLeft+tick < need {
			t.Fatalf("%+v with %v of the lease left; a rollback needs %v", v, o.LeaseLeft, need)
		}
		if v.Keep && o.Elapsed < max(w.reload, w.probes, w.store) {
			t.Fatalf("kept at %v, before the network worked", o.Elapsed)
		}
	})
}

func TestASlowNodeMayChangeItsNetworkOnlyWithoutHAGuests(t *testing.T) {
	c := nettrial.Conditions{Lease: lease.DefaultParams(), LeaseLeft: 10 * s, CheckTook: 4 * s, Critical: true}
	if _, err := nettrial.New(c); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("with HA-managed guests: got %v", err)
	}
	c.Critical = false
	trial, err := nettrial.New(c)
	if err != nil {
		t.Fatal(err)
	}
	if v, _ := (scenario{Conditions: c, reload: 6 * s, probes: 7 * s, store: 7 * s}).run(trial); !v.Keep {
		t.Errorf("without: got %+v", v)
	}
}

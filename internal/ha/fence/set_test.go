package fence_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	core "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/fence"
)

const (
	uuid  = "4c4c4544-004a-3810-8051-b4c04f433232"
	other = "4c4c4544-004a-3810-8051-b4c04f433299"
)

var errBroken = errors.New("broken")

// fakeBMC is a BMC for synctest. It reports power after delay.
type fakeBMC struct {
	delay, offAfter            time.Duration
	id                         string
	ignoresContext, dropsFirst bool // dropsFirst drops the first command
	fails                      int  // number of status requests that fail

	power    core.PowerState
	offAt    time.Time // when a command takes effect
	commands int
	queries  int
}

func clock(start time.Time) func() time.Duration {
	return func() time.Duration { return time.Since(start) + time.Hour }
}

type clockedBMC struct {
	*fakeBMC
	now func() time.Duration
}

func (b clockedBMC) Status(ctx context.Context) (core.Reading, error) {
	r := core.Reading{Power: b.power, UUID: b.id, Asked: b.now()}
	if !b.offAt.IsZero() && !time.Now().Before(b.offAt) {
		r.Power = core.Off
	}
	b.queries++
	if b.ignoresContext {
		<-time.After(b.delay)
	} else {
		select {
		case <-ctx.Done():
			return core.Reading{}, context.Cause(ctx)
		case <-time.After(b.delay):
		}
	}
	if b.fails > 0 {
		b.fails--
		return core.Reading{}, errBroken
	}
	r.Answered = b.now()
	return r, nil
}

func (b clockedBMC) PowerOff(ctx context.Context, identify func(string) error) error {
	if err := identify(b.id); err != nil {
		return err
	}
	b.commands++
	if b.dropsFirst && b.commands == 1 {
		return nil
	}
	if b.offAt.IsZero() {
		b.offAt = time.Now().Add(b.offAfter)
	}
	return nil
}

// buildMethod returns a Method for b that has passed its fence test.
func buildMethod(name string, b *fakeBMC, now func() time.Duration) fence.Method {
	m := core.Method{
		Name: name, Node: "n2", Kind: core.Power, UUID: uuid, MinOffTime: 400 * time.Millisecond, Digest: "d",
		LastTest: core.TestResult{Digest: "d", At: 1},
	}
	return fence.Method{
		Method: m, Fencer: fence.Power(clockedBMC{b, now}, m), QueryTimeout: 2 * time.Second, Timeout: 10 * time.Second,
	}
}

func noSigns() []core.Sign { return nil }

// reasons maps each method to its failure reason, or to "proof".
func reasons(o fence.Outcome) map[string]string {
	out := map[string]string{}
	for _, s := range o.Results {
		out[s.Method] = s.Reason
		if s.Proof != nil {
			out[s.Method] = "proof"
		}
	}
	return out
}

func TestQueryProvesPowerOffAfterVerifyGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now, start := clock(time.Now()), time.Now()
		b := &fakeBMC{id: uuid, power: core.Off, delay: 5 * time.Millisecond}
		set := fence.NewSet("n2", nil, now, buildMethod("a", b, now))
		defer set.Close()
		got := set.Query(t.Context(), noSigns)
		want := &core.Proof{
			Node: "n2", Method: "a", Kind: core.Power, Grade: core.Tested, Since: time.Hour,
			Lasted: 400 * time.Millisecond,
		}
		if diff := cmp.Diff(want, got.Proof); diff != "" {
			t.Errorf("%+v (-want +got):\n%s", got.Results, diff)
		}
		if took := time.Since(start); took != 410*time.Millisecond || b.queries != 2 || b.commands != 0 {
			t.Errorf("took %v, %d queries, %d commands", took, b.queries, b.commands)
		}
	})
}

func TestQueryOfRunningNodeReadsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		b := &fakeBMC{id: uuid, power: core.On}
		set := fence.NewSet("n2", nil, now, buildMethod("a", b, now))
		defer set.Close()
		got := set.Query(t.Context(), noSigns)
		if got.Proof != nil || !errors.Is(got.Results[0].Err, core.ErrNotOff) || b.queries != 1 || b.commands != 0 {
			t.Errorf("%+v, %d queries, %d commands", got, b.queries, b.commands)
		}
	})
}

func TestTheFirstProofWinsAndTheOthersAreCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now, start := clock(time.Now()), time.Now()
		set := fence.NewSet("n2", nil, now,
			buildMethod("hangs", &fakeBMC{id: uuid, power: core.On, delay: time.Hour}, now),
			buildMethod("slow", &fakeBMC{id: uuid, power: core.On, offAfter: 5 * time.Second}, now),
			buildMethod("fast", &fakeBMC{id: uuid, power: core.On, offAfter: time.Second}, now))
		got := set.Fence(t.Context(), time.Hour, noSigns, nil)
		want := map[string]string{
			"hangs": fence.ErrSuperseded.Error(), "slow": fence.ErrSuperseded.Error(), "fast": "proof",
		}
		if diff := cmp.Diff(want, reasons(got)); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
		if took := time.Since(start); took > 1700*time.Millisecond {
			t.Errorf("it took %v", took)
		}
		set.Close() // the other methods are cancelled at once
		if took := time.Since(start); took > 1700*time.Millisecond {
			t.Errorf("the other methods ended after %v", took)
		}
	})
}

func TestMethodIgnoringItsDeadlineIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now, start := clock(time.Now()), time.Now()
		set := fence.NewSet("n2", nil, now,
			buildMethod("deaf", &fakeBMC{id: uuid, power: core.Off, delay: time.Hour, ignoresContext: true}, now))
		got := set.Query(t.Context(), noSigns)
		if took := time.Since(start); got.Proof != nil || !errors.Is(got.Results[0].Err, fence.ErrTimeout) ||
			took > 2500*time.Millisecond {
			t.Errorf("%+v after %v", got, took)
		}
		if again := set.Query(t.Context(), noSigns); !errors.Is(again.Results[0].Err, fence.ErrBusy) {
			t.Errorf("while it hangs: %+v", again)
		}
		set.Close()
	})
}

func TestHigherOrderMethodsRunAfterLowerOnesFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		last, first := &fakeBMC{id: uuid, power: core.On}, &fakeBMC{id: uuid, power: core.On, delay: time.Hour}
		second := buildMethod("second", last, now)
		second.Order = 1
		set := fence.NewSet("n2", nil, now, second, buildMethod("first", first, now))
		defer set.Close()
		start := time.Now()
		got := set.Fence(t.Context(), time.Hour, noSigns, nil)
		if got.Proof == nil || got.Proof.Method != "second" || time.Since(start) < 10*time.Second ||
			time.Since(start) > 11*time.Second {
			t.Errorf("%+v after %v", got, time.Since(start))
		}
		if got.Results[0].Method != "first" || !errors.Is(got.Results[0].Err, fence.ErrTimeout) {
			t.Errorf("%+v", got.Results)
		}
	})
}

func TestNodeRespondingDuringDelayIsNotFenced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		b := &fakeBMC{id: uuid, power: core.On}
		m := buildMethod("a", b, now)
		m.Delay = 2 * time.Second
		set := fence.NewSet("n2", nil, now, m)
		defer set.Close()
		heard := now() + time.Second
		got := set.Fence(t.Context(), now(), func() []core.Sign {
			return []core.Sign{{Kind: core.Heartbeat, At: heard}}
		}, nil)
		if got.Proof != nil || !errors.Is(got.Results[0].Err, fence.ErrNodeResponding) || b.commands != 0 {
			t.Errorf("%+v, %d orders", got, b.commands)
		}
	})
}

func TestSignOfLifeAfterReadingVoidsProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		set := fence.NewSet("n2", nil, now, buildMethod("liar", &fakeBMC{id: uuid, power: core.Off}, now))
		defer set.Close()
		heard := now() + 100*time.Millisecond
		got := set.Query(t.Context(), func() []core.Sign { return []core.Sign{{Kind: core.Renewal, At: heard}} })
		if got.Proof != nil || !errors.Is(got.Results[0].Err, core.ErrAlive) {
			t.Errorf("%+v", got)
		}
	})
}

func TestOtherMachinesBMCIsNeitherTrustedNorUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		b := &fakeBMC{id: other, power: core.Off}
		set := fence.NewSet("n2", nil, now, buildMethod("stranger", b, now))
		defer set.Close()
		for _, got := range []fence.Outcome{
			set.Query(t.Context(), noSigns), set.Fence(t.Context(), time.Hour, noSigns, nil),
		} {
			if got.Proof != nil || !errors.Is(got.Results[0].Err, core.ErrWrongMachine) || b.commands != 0 {
				t.Errorf("%+v, %d orders", got, b.commands)
			}
		}
	})
}

func TestMethodWithFailedFenceTestIsNotQueried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		b := &fakeBMC{id: uuid, power: core.Off}
		m := buildMethod("a", b, now)
		m.LastTest = core.TestResult{At: 1, Digest: "d", Failed: "device failure"}
		set := fence.NewSet("n2", nil, now, m)
		defer set.Close()
		for _, got := range []fence.Outcome{
			set.Query(t.Context(), noSigns), set.Fence(t.Context(), time.Hour, noSigns, nil),
		} {
			if got.Proof != nil || !errors.Is(got.Results[0].Err, core.ErrTestFailed) || b.queries+b.commands != 0 {
				t.Errorf("%+v", got)
			}
		}
		if got := set.Methods(); got[0].Grade != core.Unusable || got[0].Reason == "" {
			t.Errorf("%+v", got)
		}
	})
}

func TestDroppedCommandsAndFailedReadingsAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now, start := clock(time.Now()), time.Now()
		b := &fakeBMC{id: uuid, power: core.On, dropsFirst: true, fails: 3}
		set := fence.NewSet("n2", nil, now, buildMethod("a", b, now))
		defer set.Close()
		got := set.Fence(t.Context(), time.Hour, noSigns, nil)
		if got.Proof == nil || b.commands != 2 || time.Since(start) > 4*time.Second {
			t.Errorf("%+v, %d commands after %v", got, b.commands, time.Since(start))
		}
	})
}

func TestNodeThatStaysOnTimesOutWithoutProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now, start := clock(time.Now()), time.Now()
		b := &fakeBMC{id: uuid, power: core.On, offAfter: time.Hour}
		set := fence.NewSet("n2", nil, now, buildMethod("a", b, now))
		got := set.Fence(t.Context(), time.Hour, noSigns, nil)
		if got.Proof != nil || got.Results[0].Err == nil || time.Since(start) > 10*time.Second+time.Second {
			t.Errorf("%+v after %v", got, time.Since(start))
		}
		set.Close()
	})
}

// storage is a Fencer that covers some guests.
type storage struct {
	after  time.Duration
	guests []model.VMID
	now    func() time.Duration
}

func (s storage) Query(ctx context.Context) (core.Evidence, error) { return s.Fence(ctx) }

func (s storage) Fence(ctx context.Context) (core.Evidence, error) {
	select {
	case <-ctx.Done():
		return core.Evidence{}, context.Cause(ctx)
	case <-time.After(s.after):
	}
	return core.Evidence{Blocklisting: &core.Blocklisting{At: s.now(), Guests: s.guests}}, nil
}

func (s storage) Test(context.Context) error { return nil }

func TestRaceContinuesAfterPartialProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			guests  []model.VMID
			winner  string
			partial int
		}{{[]model.VMID{100, 101}, "bmc", 1}, {[]model.VMID{100}, "ceph", 0}, {nil, "bmc", 1}} {
			now := clock(time.Now())
			ceph := fence.Method{
				Name: "ceph", Node: "n2", Kind: core.Storage, Timeout: 10 * time.Second,
				Fencer: storage{after: time.Second, guests: []model.VMID{100}, now: now},
			}
			set := fence.NewSet("n2", c.guests, now,
				buildMethod("bmc", &fakeBMC{id: uuid, power: core.On, offAfter: 3 * time.Second}, now), ceph)
			got := set.Fence(t.Context(), time.Hour, noSigns, nil)
			if got.Proof == nil || got.Proof.Method != c.winner || len(got.Partial) != c.partial {
				t.Errorf("%v: %+v", c.guests, got)
			}
			set.Close()
		}
	})
}

func TestFenceTests(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		name      string
		bmc       fakeBMC
		switching bool
		// aliveFor is how long heartbeats keep arriving every 200 ms; 0 for none.
		aliveFor time.Duration
		failed   error
		early    bool
	}{
		{name: "a node that is on", bmc: fakeBMC{id: uuid, power: core.On}, aliveFor: time.Hour},
		{
			name: "a BMC that reports a running node as off", bmc: fakeBMC{id: uuid, power: core.Off},
			aliveFor: time.Hour,
			failed:   errBroken,
		},
		{
			name: "BMC of another machine", bmc: fakeBMC{id: other, power: core.On}, aliveFor: time.Hour,
			failed: core.ErrWrongMachine,
		},
		{name: "a hung BMC", bmc: fakeBMC{id: uuid, power: core.On, delay: time.Hour}, failed: fence.ErrTimeout},
		{name: "switched", bmc: fakeBMC{id: uuid, power: core.On, offAfter: 2 * s}, switching: true, aliveFor: 2 * s},
		{
			name: "powered off, but reported early", bmc: fakeBMC{id: uuid, power: core.On, offAfter: s},
			switching: true,
			aliveFor:  2 * s, early: true,
		},
		{
			name: "reported off, but keeps running", bmc: fakeBMC{id: uuid, power: core.On, offAfter: s},
			switching: true,
			aliveFor:  time.Hour, failed: core.ErrAlive,
		},
		{
			name: "does not power off", bmc: fakeBMC{id: uuid, power: core.On, offAfter: time.Hour}, switching: true,
			aliveFor: time.Hour, failed: fence.ErrTimeout,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			now, start := clock(time.Now()), time.Now()
			signs := func() []core.Sign {
				heard := min(time.Since(start), c.aliveFor).Truncate(200 * time.Millisecond)
				return []core.Sign{{Kind: core.Heartbeat, At: time.Hour + heard}}
			}
			b := c.bmc
			set := fence.NewSet("n2", nil, now, buildMethod("a", &b, now))
			defer set.Close()
			opts := fence.TestOptions{At: 7, LivenessSignals: signs}
			if c.switching {
				opts.BeforePowerOff = func(context.Context) error { return nil }
			}
			got := set.Test(t.Context(), opts)[0]
			passed := c.failed == nil
			if (got.Failed == "") != passed || got.PoweredOff != (c.switching && passed) ||
				got.PowerOffFailed != (c.switching && !passed) || got.Digest != "d" || got.At != 7 {
				t.Errorf("%s: %+v", c.name, got)
			}
			if (got.OffEarlyBy > 0) != c.early {
				t.Errorf("%s: early by %v", c.name, got.OffEarlyBy)
			}
			if !c.switching && b.commands > 0 {
				t.Errorf("%s: %d orders", c.name, b.commands)
			}
		})
	}
}

func TestPowerOffTestStopsAfterFirstPowerOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		b, failing := &fakeBMC{id: uuid, power: core.On}, &fakeBMC{id: other, power: core.On}
		ceph := fence.Method{
			Name: "ceph", Node: "n2", Kind: core.Storage, Timeout: time.Second, Fencer: storage{now: now},
		}
		set := fence.NewSet("n2", nil, now, buildMethod("stranger", failing, now), buildMethod("bmc", b, now), ceph,
			buildMethod("pdu", b, now))
		defer set.Close()
		try := func(names ...string) (out []string) {
			b.offAt = time.Time{} // powered on again
			opts := fence.TestOptions{
				At: 7, LivenessSignals: noSigns, BeforePowerOff: func(context.Context) error { return nil },
				Names: names,
			}
			for _, r := range set.Test(t.Context(), opts) {
				out = append(out, fmt.Sprint(r.Method, " ", r.PoweredOff, " ", r.Failed == ""))
			}
			return out
		}
		if diff := cmp.Diff([]string{"stranger false false", "bmc true true"}, try()); diff != "" {
			t.Error(diff)
		}
		if diff := cmp.Diff([]string{"ceph false true", "pdu true true"}, try("ceph", "pdu", "bmc")); diff != "" {
			t.Error(diff)
		}
	})
}

func TestPowerOffTestHonorsItsPrecheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := clock(time.Now())
		b := &fakeBMC{id: uuid, power: core.On}
		set := fence.NewSet("n2", nil, now, buildMethod("bmc", b, now))
		defer set.Close()
		got := set.Test(t.Context(), fence.TestOptions{
			At: 7, LivenessSignals: noSigns, BeforePowerOff: func(context.Context) error { return errBroken },
		})
		if len(got) != 1 || got[0].Failed != errBroken.Error() || got[0].PoweredOff || got[0].PowerOffFailed ||
			b.commands != 0 {
			t.Errorf("%+v, %d orders", got, b.commands)
		}
	})
}

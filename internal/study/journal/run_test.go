package journal

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil/golden"
)

func sec(v float64) time.Duration { return time.Duration(v * float64(time.Second)) }

// echoAround makes a series with a gap.
func echoAround(at, gap time.Duration) []Echo {
	var out []Echo
	for t := at - sec(0.2); t < at+gap+sec(0.3); t += 20 * time.Millisecond {
		e := Echo{At: t, Trip: 2 * time.Millisecond}
		if t > at && t < at+gap {
			e.Trip = at + gap - t
		}
		if t > at && t < at+30*time.Millisecond {
			e.Trip = -1
		}
		out = append(out, e)
	}
	return out
}

func migrationResult(from, to string, at, gap, total time.Duration) MigrationResult {
	return MigrationResult{
		From: from, To: to, Begin: at, End: at + total, LongestPingGap: gap, GapAt: at + total/2, Sent: 120, Lost: 1,
		Downtime: 12 * time.Millisecond, Echo: echoAround(at+total/2, gap),
	}
}

// passingRun returns a run that reached its targets.
func passingRun() *Run {
	r := &Run{
		Begin: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC), Length: sec(150), Nodes: []string{"n1", "n2", "n3"},
		Host: Host{
			Name: "host", System: "Debian GNU/Linux 12 (bookworm)", Kernel: "6.1.0", CPU: "AMD EPYC", Cores: 2,
			MemoryMiB: 24105,
			LoadBegin: 0.3, LoadEnd: 1.9, QEMU: "10.0.2", Accel: "tcg", Sauh: "0.1.0", Commit: "0123456789ab",
			Go: "go1.26",
		},
		Parameters: []Parameter{
			{
				Name: "cluster stability", Target: "quorate 100 %", Measured: new(100.0), Unit: "%",
				What: "of the polls quorate", Pass: true,
				Checks: []Check{
					{
						Name: "quorate", Target: "100 %", Measured: new(100.0), Unit: "%", Pass: true,
						Note: "390 of 390 polls",
					},
				},
			},
			{
				Name: "live migration", Target: "every downtime < 1000 ms", Measured: new(151.5), Unit: "ms",
				What: "median gap", Pass: true,
				Decisive: &Figure{What: "longest downtime", Measured: new(160.0), Unit: "ms"},
				Checks: []Check{
					{Name: "longest gap", Target: "< 1000 ms", Measured: new(160.0), Unit: "ms", Pass: true},
					{
						Name: "ratio", Target: "none", Measured: new(1.08), Unit: "×", Pass: true,
						Informational: true, Reference: "≤ 1 ×", WithinReference: new(false),
					},
				},
			},
		},
		Migrations: []Migration{
			{
				Sauh: migrationResult("n2", "n1", sec(30), sec(0.143), sec(1.1)),
				Bare: migrationResult("n2", "n1", sec(32), sec(0.131), sec(0.9)),
			},
			{
				Sauh:  migrationResult("n1", "n2", sec(36), sec(0.16), sec(1.2)),
				Bare:  migrationResult("n1", "n2", sec(34), sec(0.149), sec(1)),
				Tuned: migrationResult("n1", "n2", sec(38), sec(0.122), sec(1)),
			},
		},
		SetupMigrations: []MigrationResult{migrationResult("n1", "n3", sec(75), sec(0.15), sec(1))},
		Warnings:        []Failure{{At: sec(40), Step: "comparison with bare QMP", Reason: "a download broke"}},
		Transfers: []Transfer{
			{
				Kind: "stream", Guest: "guest 100", Begin: sec(25), End: sec(70), Bytes: 5 << 20, Stall: sec(0.17),
				OK: true,
			},
			{
				Kind: "download", Guest: "guest 100", Begin: sec(25), End: sec(33), Bytes: 2 << 20, Stall: sec(0.2),
				OK: true,
			},
		},
		Failovers: []Failover{{
			Kind: "worker", Node: "n3", To: "n1", Guest: "guest 101", Roles: "store leader n1", Fault: sec(80),
			Fenced: sec(90.1), Started: sec(90.2),
			Answered: sec(94), PowerOn: sec(95), Member: sec(96), StartLimit: sec(14), AnswerLimit: sec(20),
			FencedBy: FencedByLease, FenceReason: "unresponsive for 10.5s, longer than its lease can last (10.5s)",
			Echo:       echoAround(sec(80), sec(14)),
			Bystanders: []Bystander{{Guest: "guest 100", Node: "n2", Gap: sec(0.03)}},
		}},
		Ledger: []LedgerCheck{
			{At: sec(31), Guest: "guest 100", After: "move 1", Acknowledged: 1200},
			{At: sec(37), Guest: "guest 100", After: "move 2", Acknowledged: 2400, Unknown: 1},
			{At: sec(95), Guest: "guest 101", After: "the power cut of n3", Acknowledged: 5100},
		},
		Windows:     []Window{{From: sec(80), To: sec(96), Label: "n3 without power"}},
		Definitions: []Definition{{Term: "Gap", Text: "Longer than <nothing> & shorter than \"all\"."}},
		Timeline: []Lane{
			{
				Name: "n3",
				Spans: []Span{
					{From: sec(1), To: sec(80), Kind: "on"},
					{From: sec(80), To: sec(95), Kind: "off", Label: "powered off"},
				},
			},
			{
				Name: "guest 101",
				Spans: []Span{
					{From: sec(9), To: sec(80), Kind: "n3", Label: "n3"},
					{From: sec(90.2), To: sec(150), Kind: "n1", Label: "n1"},
				},
			},
			{
				Name: "steps",
				Spans: []Span{
					{From: 0, To: sec(20), Kind: "step", Label: "start a three-node lab"},
					{From: sec(20), To: sec(150), Kind: "step", Label: "all the rest"},
				},
			},
			{Name: "moves", Spans: []Span{{From: sec(30), To: sec(31), Kind: "move", Label: "guest 100 n2 → n1"}}},
		},
	}
	for i := range 5 {
		at := sec(float64(78 + i))
		r.Polls = append(r.Polls, Poll{
			Node: "n1", At: at, Quorate: i != 3, InFault: i > 1, Reason: map[bool]string{true: "not quorate"}[i == 3],
		})
	}
	for _, n := range r.Nodes {
		l := NodeLoad{Node: n}
		for i := range 6 {
			l.Samples = append(l.Samples, LoadSample{
				At: sec(float64(i)), SauhCPU: 0.03, GuestCPU: 0.2 * float64(i), SauhBytes: 60 << 20,
				GuestBytes: int64(i) << 25,
			})
		}
		r.Load = append(r.Load, l)
	}
	return r
}

// failingRun returns a run with many failures, and with texts that need escaping.
func failingRun() *Run {
	r := passingRun()
	r.Parameters[1].Pass, r.Parameters[1].Checks[0].Pass, r.Parameters[1].Measured = false, false, nil
	r.Parameters[1].Checks[0].Measured = nil
	r.Migrations[0].Sauh = MigrationResult{
		From: "n2", To: "n1", Begin: sec(30), End: sec(31), Err: "the target <n1> refused",
	}
	r.Migrations[1].Bare = MigrationResult{}
	r.Transfers[1].OK, r.Transfers[1].Reason = false, "connection reset & gone"
	r.Failovers[0].Fenced, r.Failovers[0].Started, r.Failovers[0].Answered, r.Failovers[0].Member = 0, 0, 0, 0
	r.Failovers[0].FencedBy, r.Failovers[0].FenceReason = "", ""
	r.Ledger = append(r.Ledger, LedgerCheck{
		At: sec(97), Guest: "guest 101", After: "everything", Acknowledged: 5100, Lost: 3, Wrong: 1,
	})
	r.Failures = []Failure{
		{At: sec(97), Step: "cut the power", Reason: "ledger of guest 101: 3 lost <script>alert(1)</script>"},
	}
	return r
}

func TestTheSummaryOfARunThatPassed(t *testing.T) {
	got, err := Summary(passingRun())
	if err != nil {
		t.Fatal(err)
	}
	golden.Check(t, "testdata/good.json", string(got))
}

func TestTheSummaryOfARunThatFailedHasNullForWhatIsMissing(t *testing.T) {
	got, err := Summary(failingRun())
	if err != nil {
		t.Fatal(err)
	}
	golden.Check(t, "testdata/bad.json", string(got))
}

func TestSummaryOfEmptyRunFailsWithEmptyLists(t *testing.T) {
	got, err := Summary(&Run{})
	if err != nil {
		t.Fatal(err)
	}
	var s struct {
		Verdict    string
		Parameters []any
		Migrations []any
		Failovers  []any
	}
	if err := json.Unmarshal(got, &s); err != nil {
		t.Fatal(err)
	}
	if s.Verdict != "fail" || s.Parameters == nil || s.Migrations == nil || s.Failovers == nil {
		t.Errorf("got %+v: want fail and lists that are empty, not null", s)
	}
}

func TestRunPassesOnlyIfAllCriteriaAreMetAndNoStepFails(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*Run)
		want   bool
	}{
		"all met":       {func(*Run) {}, true},
		"a warning":     {func(r *Run) { r.Warnings = []Failure{{Step: "x"}} }, true},
		"one not met":   {func(r *Run) { r.Parameters[1].Pass = false }, false},
		"a step failed": {func(r *Run) { r.Failures = []Failure{{Step: "x"}} }, false},
		"no criteria":   {func(r *Run) { r.Parameters = nil }, false},
	} {
		r := passingRun()
		tt.change(r)
		if got := r.Passed(); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}

func TestTotalsSumPerGuestNotPerCheck(t *testing.T) {
	a, l, w := Totals([]LedgerCheck{
		{Guest: "a", Acknowledged: 10},
		{Guest: "a", Acknowledged: 20, Lost: 2},
		{Guest: "a", Acknowledged: 30, Lost: 1},
		{Guest: "b", Acknowledged: 5, Wrong: 1},
	})
	if diff := cmp.Diff([3]int{35, 2, 1}, [3]int{a, l, w}); diff != "" {
		t.Error(diff)
	}
}

func TestFormatNumberRoundsAndGroupsThousands(t *testing.T) {
	for v, want := range map[float64]string{
		0: "0", 1.0834: "1.08", 10.43: "10.4", 548.02: "548", 1432: "1\u2009432", 1234567: "1\u2009234\u2009567",
		-1500: "-1\u2009500",
	} {
		if got := formatNumber(v); got != want {
			t.Errorf("formatNumber(%v) = %q, want %q", v, got, want)
		}
	}
	if got := Value(nil, "ms"); got != "not measured" {
		t.Errorf("got %q for empty input", got)
	}
}

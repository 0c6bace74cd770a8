package preset

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/study/journal"
)

func milli(n int) time.Duration { return time.Duration(n) * time.Millisecond }

func pairs(sauh, bare []int) []journal.Migration {
	var out []journal.Migration
	for i := range max(len(sauh), len(bare)) {
		var p journal.Migration
		if i < len(sauh) {
			p.Sauh = journal.MigrationResult{End: time.Second, LongestPingGap: milli(sauh[i])}
		}
		if i < len(bare) {
			p.Tuned = journal.MigrationResult{End: time.Second, LongestPingGap: milli(bare[i])}
			// a slow untuned baseline would make Sauh look better
			p.Bare = journal.MigrationResult{End: time.Second, LongestPingGap: 3 * p.Tuned.LongestPingGap}
		}
		out = append(out, p)
	}
	return out
}

func sixTimes(ms int) []int { return []int{ms, ms, ms, ms, ms, ms} }

func transfers(ok bool) []journal.Transfer {
	return []journal.Transfer{
		{Kind: "stream", Guest: migratingName, OK: true}, {Kind: "download", Guest: migratingName, OK: ok},
	}
}

func failovers(worker, leader [2]float64) []journal.Failover {
	one := func(kind string, v [2]float64) journal.Failover {
		f := journal.Failover{Kind: kind, Fault: time.Second}
		f.Started = f.Fault + time.Duration(v[0]*float64(time.Second))
		f.Answered = f.Fault + time.Duration(v[1]*float64(time.Second))
		return f
	}
	return []journal.Failover{one(kindWorker, worker), one(kindLeader, leader)}
}

func goodRun() *journal.Run {
	return &journal.Run{
		Polls:      []journal.Poll{{Quorate: true}, {InFault: true}, {Quorate: true, InFault: true}},
		Migrations: pairs(sixTimes(150), sixTimes(140)), Transfers: transfers(true),
		Failovers:       failovers([2]float64{10.4, 13}, [2]float64{10.9, 14}),
		LocalMigrations: []journal.MigrationResult{{End: 1, LongestPingGap: milli(300)}},
		Integrity:       []journal.IntegrityCheck{{Acknowledged: 9}, {Acknowledged: 9}, {Acknowledged: 9}},
		Ledger: []journal.LedgerCheck{
			{Guest: migratingName, Acknowledged: 10},
			{Guest: failingName, Acknowledged: 10},
			{Guest: failingName, Acknowledged: 20},
		},
	}
}

func verdicts(r *journal.Run) map[string]bool {
	out := map[string]bool{}
	for _, p := range judge(r) {
		out[p.Name] = p.Pass
	}
	return out
}

// Each row changes a good run in one way and names the parameters that are then not met.
func TestEachDefectFailsOnlyItsOwnCriterion(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*journal.Run)
		missed []string
	}{
		"a good run": {func(*journal.Run) {}, nil},
		"one poll unquorate": {func(r *journal.Run) {
			r.Polls = append(r.Polls, journal.Poll{})
		}, []string{"cluster stability"}},
		"no polls":            {func(r *journal.Run) { r.Polls = nil }, []string{"cluster stability"}},
		"polls only in fault": {func(r *journal.Run) { r.Polls = r.Polls[1:] }, []string{"cluster stability"}},

		"a slow emulator": {func(r *journal.Run) { r.Migrations = pairs(sixTimes(900), sixTimes(900)) }, nil},
		"a setup migration": {func(r *journal.Run) {
			r.SetupMigrations = []journal.MigrationResult{{End: 1, LongestPingGap: milli(999)}}
		}, nil},
		"a slow setup migration": {func(r *journal.Run) {
			r.SetupMigrations = []journal.MigrationResult{{End: 1, LongestPingGap: time.Second}}
		}, []string{"live migration"}},
		"a failed setup migration": {func(r *journal.Run) {
			r.SetupMigrations = []journal.MigrationResult{{End: 1, Err: "x"}}
		}, []string{"live migration"}},
		"a setup migration in place of the sixth": {func(r *journal.Run) {
			r.Migrations, r.SetupMigrations = r.Migrations[1:], []journal.MigrationResult{r.Migrations[0].Sauh}
		}, []string{"live migration"}},
		"a broken stream": {func(r *journal.Run) {
			r.Transfers[0].OK = false
		}, []string{"live migration"}},
		"one long gap below a second": {func(r *journal.Run) { r.Migrations[3].Sauh.LongestPingGap = milli(999) }, nil},
		"one gap of a second": {func(r *journal.Run) {
			r.Migrations[3].Sauh.LongestPingGap = time.Second
		}, []string{"live migration"}},
		"more than 1.5 times the baseline": {func(r *journal.Run) {
			r.Migrations = pairs(sixTimes(160), sixTimes(100))
		}, nil},
		"a long gap in the baseline": {func(r *journal.Run) { r.Migrations[0].Bare.LongestPingGap = time.Minute }, nil},
		"a failed migration": {func(r *journal.Run) {
			r.Migrations[0].Sauh.Err = "x"
		}, []string{"live migration"}},
		"only five migrations": {func(r *journal.Run) {
			r.Migrations = r.Migrations[1:]
		}, []string{"live migration"}},
		"no baseline migrations": {func(r *journal.Run) { r.Migrations = pairs(sixTimes(150), nil) }, nil},
		"no migrations":          {func(r *journal.Run) { r.Migrations = nil }, []string{"live migration"}},
		"a download with another hash": {func(r *journal.Run) {
			r.Transfers = transfers(false)
		}, []string{"live migration"}},
		"no downloads": {func(r *journal.Run) {
			r.Transfers = r.Transfers[:1]
		}, []string{"live migration"}},
		"a broken stream in the baseline": {func(r *journal.Run) {
			r.Transfers = append(r.Transfers, journal.Transfer{Kind: "stream", Guest: "guest 102"})
		}, nil},
		"recoveries just under 2 minutes": {func(r *journal.Run) {
			r.Failovers = failovers([2]float64{100, 119.9}, [2]float64{11, 119.9})
		}, nil},
		"a worker's recovery of 2 minutes": {func(r *journal.Run) {
			r.Failovers[0].Answered = r.Failovers[0].Fault + 2*time.Minute
		}, []string{"failover"}},
		"the leader's recovery of 2 minutes": {func(r *journal.Run) {
			r.Failovers[1].Answered = r.Failovers[1].Fault + 2*time.Minute
		}, []string{"failover"}},
		"only one failover":            {func(r *journal.Run) { r.Failovers = r.Failovers[:1] }, []string{"failover"}},
		"a guest that never recovered": {func(r *journal.Run) { r.Failovers[1].Answered = 0 }, []string{"failover"}},
		"a record lost":                {func(r *journal.Run) { r.Ledger[0].Lost = 1 }, []string{"data integrity"}},
		"a record wrong":               {func(r *journal.Run) { r.Ledger[2].Wrong = 1 }, []string{"data integrity"}},
		"a ledger that cannot be read": {func(r *journal.Run) { r.Ledger[1].Err = "x" }, []string{"data integrity"}},
		"one failover not verified":    {func(r *journal.Run) { r.Ledger = r.Ledger[:2] }, []string{"data integrity"}},
		"no ledger":                    {func(r *journal.Run) { r.Ledger = nil }, []string{"data integrity"}},
		"nothing acknowledged": {func(r *journal.Run) {
			clearAcknowledged(r.Ledger)
		}, []string{"data integrity"}},

		"no local disk": {func(r *journal.Run) { r.LocalMigrations = nil }, []string{"live migration"}},
		"a slow local disk": {func(r *journal.Run) {
			r.LocalMigrations[0].LongestPingGap = time.Second
		}, []string{"live migration"}},
		"a scattered write lost": {func(r *journal.Run) { r.Integrity[1].Lost = 1 }, []string{"data integrity"}},
		"a corrupt block":        {func(r *journal.Run) { r.Integrity[0].Corrupt = 1 }, []string{"data integrity"}},
		"an unreadable disk":     {func(r *journal.Run) { r.Integrity[0].Err = "x" }, []string{"data integrity"}},
		"no scattered write": {func(r *journal.Run) {
			r.Integrity[0].Acknowledged = 0
		}, []string{"data integrity"}},
		"a disk not checked": {func(r *journal.Run) { r.Integrity = r.Integrity[1:] }, []string{"data integrity"}},
	} {
		r := goodRun()
		tt.change(r)
		want := map[string]bool{
			"cluster stability": true, "live migration": true, "failover": true, "data integrity": true,
		}
		for _, m := range tt.missed {
			want[m] = false
		}
		if diff := cmp.Diff(want, verdicts(r)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func clearAcknowledged(checks []journal.LedgerCheck) {
	for i := range checks {
		checks[i].Acknowledged = 0
	}
}

func TestUnmeasuredCriteriaHaveNoValueAndFail(t *testing.T) {
	for _, p := range judge(&journal.Run{}) {
		if p.Measured != nil || p.Decisive != nil && p.Decisive.Measured != nil || p.Pass || len(p.Checks) == 0 {
			t.Errorf("%s: measured %v, pass %v, %d checks", p.Name, p.Measured, p.Pass, len(p.Checks))
		}
		for _, c := range p.Checks {
			if c.Measured != nil || c.WithinReference != nil || c.Pass != c.Informational {
				t.Errorf("%s, %s: measured %v, pass %v", p.Name, c.Name, c.Measured, c.Pass)
			}
		}
	}
}

// slowRun meets every target and misses every reference.
func slowRun() *journal.Run {
	r := goodRun()
	r.Migrations = pairs([]int{338, 338, 338, 338, 338, 700}, sixTimes(169))
	r.Failovers = failovers([2]float64{5, 25}, [2]float64{17, 40})
	r.Failovers[0].Node, r.Failovers[0].FencedBy = "n3", journal.FencedByBMC
	r.Failovers[1].Node, r.Failovers[1].FencedBy = "n1", journal.FencedByLease
	r.Parameters = judge(r)
	return r
}

// Programs find a figure in summary.json by the name or position of its parameter and check.
func TestSlowRunPassesAndCheckNamesStayStable(t *testing.T) {
	var got []string
	for _, p := range slowRun().Parameters {
		got = append(got, fmt.Sprintf("%s = %s, pass %v", p.Name, journal.Value(p.Measured, p.Unit), p.Pass))
		for _, c := range p.Checks {
			got = append(got, fmt.Sprintf("- %s = %s, pass %v", c.Name, journal.Value(c.Measured, c.Unit), c.Pass))
			if c.Reference != "" && (c.WithinReference == nil || *c.WithinReference) {
				t.Errorf("%s is not reported as above its reference %s", c.Name, c.Reference)
			}
		}
	}
	want := []string{
		"cluster stability = 100 %, pass true",
		"- quorate, polled each second on every living node = 100 %, pass true",
		"live migration = 338 ms, pass true",
		"- median gap of the 10 ms echo = 338 ms, pass true",
		"- longest gap = 700 ms, pass true",
		"- median gap, compared with the same move by hand = 2 ×, pass true",
		"- streams and downloads broken or with a wrong hash = 0, pass true",
		"- downtime with a local disk = 300 ms, pass true",
		"failover = 17 s, pass true",
		"- worker: power cut → QEMU started elsewhere = 5 s, pass true",
		"- worker: power cut → guest answers = 25 s, pass true",
		"- manager and leader: power cut → QEMU started elsewhere = 17 s, pass true",
		"- manager and leader: power cut → guest answers = 40 s, pass true",
		"data integrity = 0 records, pass true",
		"- acknowledged records that are missing or wrong = 0 records, pass true",
		"- scattered writes lost, and blocks corrupt = 0, pass true",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestTableShowsInfoRowsAndRecoveryPhases(t *testing.T) {
	r := slowRun()
	r.Warnings = []journal.Failure{{At: time.Second, Step: "comparison with bare QMP", Reason: "QEMU exited"}}
	var out strings.Builder
	printTable(&out, r)
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{
		"median gap of the 10 ms echo none 338 ms info ≤ 250 ms (exceeded)",
		"compared with the same move by hand none 2 × (2.00–4.15) info ≤ 1.5 × (exceeded)",
		"against bare QMP with equal priority (n = 6, 95 % interval 2.00–4.15)",
		"sudo sauh bench migration --only transfers --runs 24",
		"worker: power cut → guest answers < 120 s 25 s pass ≤ 20 s (exceeded)",
		"n3, worker BMC 5.0 s 20.0 s 25.0 s",
		"n1, manager and leader lease 17.0 s 23.0 s 40.0 s",
		"warning after 1s: comparison with bare QMP QEMU exited",
		"verdict: pass",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the table lacks %q:\n%s", want, &out)
		}
	}
}

func TestTheTableSaysWhenTheRatioHasTooFewPairs(t *testing.T) {
	r := goodRun()
	r.Migrations[0].Tuned.Err, r.Migrations[1].Sauh.LongestPingGap = "x", milli(280)
	r.Parameters = judge(r)
	var out strings.Builder
	printTable(&out, r)
	const want = "(n = 5, too few pairs for an interval, range 1.07–2.00)"
	if !strings.Contains(out.String(), want) {
		t.Errorf("the table lacks %q:\n%s", want, &out)
	}
}

func TestMedianOfAnEvenCountIsTheMeanOfTheMiddleValues(t *testing.T) {
	got := medianOf([]time.Duration{milli(400), milli(100), milli(200), milli(300)})
	if got != milli(250) {
		t.Errorf("got %v, want 250 ms", got)
	}
	if got := medianOf([]time.Duration{milli(9), milli(1), milli(5)}); got != milli(5) {
		t.Errorf("got %v, want 5 ms", got)
	}
}

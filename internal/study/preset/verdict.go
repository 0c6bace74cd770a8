package preset

import (
	"fmt"
	"math"
	"slices"
	"time"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
)

// The targets are the success criteria that must hold on any machine. Only they decide the verdict.
const (
	downtimeLimit     = time.Second
	recoveryLimit     = 2 * time.Minute
	expectedFailovers = 2 // one of each kind
)

// The reference values are what a fast, idle machine reaches. They depend on the emulator's speed, so they are shown
// but never decide the verdict. A gap is the longest time between two echo replies during a migration.
const (
	medianGapReference     = 250 * time.Millisecond
	baselineRatioReference = 1.5
	leaseStartReference    = 14 * time.Second
	bmcStartReference      = 4 * time.Second // the target of the row power-off in docs/reference/performance.md
	responseReference      = 20 * time.Second
	leaderExtra            = 2 * time.Second // added if the failed node was both HA manager and etcd leader
)

// judge derives the verdicts from the measurements. A target that was not measured is not met.
func judge(r *journal.Run) []journal.Parameter {
	return []journal.Parameter{
		judgeStability(r.Polls), judgeMigration(r), judgeFailover(r.Failovers), judgeData(r),
	}
}

// parameter combines checks. It is met if all of them pass.
func parameter(name, target, what, unit string, measured *float64, checks ...journal.Check) journal.Parameter {
	failed := func(c journal.Check) bool { return !c.Pass }
	return journal.Parameter{
		Name: name, Target: target, What: what, Unit: unit, Measured: measured, Checks: checks,
		Pass: !slices.ContainsFunc(checks, failed),
	}
}

// informational returns a check that is shown and cannot fail.
func informational(name, unit, reference string) journal.Check {
	return journal.Check{Name: name, Target: "none", Unit: unit, Pass: true, Informational: true, Reference: reference}
}

func judgeStability(polls []journal.Poll) journal.Parameter {
	outsideFault, quorate, inFault, quorateInFault := 0, 0, 0, 0
	var slowest time.Duration
	for _, p := range polls {
		if !p.InFault {
			slowest = max(slowest, p.Took)
		}
		switch {
		case p.InFault && p.Quorate:
			quorateInFault++
			fallthrough
		case p.InFault:
			inFault++
		case p.Quorate:
			quorate++
			fallthrough
		default:
			outsideFault++
		}
	}
	var measured *float64
	if outsideFault > 0 {
		measured = number(100 * float64(quorate) / float64(outsideFault))
	}
	note := fmt.Sprintf("%d of %d polls outside faults", quorate, outsideFault)
	if slowest > 0 {
		note += fmt.Sprintf(", slowest response %d ms", slowest.Milliseconds())
	}
	if inFault > 0 {
		note += fmt.Sprintf("; %d of %d during faults (informational)", quorateInFault, inFault)
	}
	return parameter("cluster stability", "quorate 100 %", "of the polls quorate", "%", measured, journal.Check{
		Name: "quorate, polled each second on every living node", Target: "100 %", Unit: "%", Measured: measured,
		Pass: outsideFault > 0 && quorate == outsideFault, Note: note,
	})
}

func judgeMigration(r *journal.Run) journal.Parameter {
	var paired []journal.MigrationResult
	var sauh []time.Duration
	for _, p := range r.Migrations {
		paired = append(paired, p.Sauh)
		if p.Sauh.Succeeded() {
			sauh = append(sauh, p.Sauh.LongestPingGap)
		}
	}
	median, longest := checkMedian(sauh), checkLongest(slices.Concat(paired, r.SetupMigrations))
	longest.Pass = longest.Pass && len(paired) >= demoMigrations
	local := checkLongest(r.LocalMigrations)
	local.Name = "downtime with a local disk"
	p := parameter("live migration", "every downtime < 1000 ms, no stream or download broken", "median gap", "ms",
		median.Measured, median, longest, checkRatio(gapRatio(r)), checkTransfers(r.Transfers), local)
	all := checkLongest(slices.Concat(paired, r.SetupMigrations, r.LocalMigrations))
	p.Decisive = &journal.Figure{What: "longest downtime", Measured: all.Measured, Unit: "ms"}
	return p
}

func checkMedian(gaps []time.Duration) journal.Check {
	c := informational("median gap of the 10 ms echo", "ms", fmt.Sprintf("≤ %d ms", medianGapReference.Milliseconds()))
	c.Note = fmt.Sprintf("%d migrations", len(gaps))
	if len(gaps) > 0 {
		c.Measured, c.WithinReference = ms(medianOf(gaps)), new(medianOf(gaps) <= medianGapReference)
	}
	return c
}

// checkLongest passes if every migration succeeded with a downtime below the target.
func checkLongest(all []journal.MigrationResult) journal.Check {
	c := journal.Check{Name: "longest gap", Target: fmt.Sprintf("< %d ms", downtimeLimit.Milliseconds()), Unit: "ms"}
	var gaps []time.Duration
	for _, m := range all {
		if m.Succeeded() {
			gaps = append(gaps, m.LongestPingGap)
		}
	}
	failed := len(all) - len(gaps)
	c.Note = fmt.Sprintf("%d migrations", len(gaps))
	if failed > 0 {
		c.Note += fmt.Sprintf(", and %d that failed", failed)
	}
	if len(gaps) > 0 {
		c.Measured, c.Pass = ms(slices.Max(gaps)), failed == 0 && slices.Max(gaps) < downtimeLimit
	}
	return c
}

// gapRatio compares Sauh's downtimes with those of bare QMP with equal priority. It is nil without a pair.
func gapRatio(r *journal.Run) *result.Ratio {
	var pairs [][2]float64
	for _, p := range r.Migrations {
		if p.Sauh.Succeeded() && p.Tuned.Succeeded() {
			pairs = append(pairs, [2]float64{p.Sauh.LongestPingGap.Seconds(), p.Tuned.LongestPingGap.Seconds()})
		}
	}
	return result.Compare(pairs)
}

func checkRatio(r *result.Ratio) journal.Check {
	c := informational("median gap, compared with the same move by hand", "×",
		fmt.Sprintf("≤ %g ×", baselineRatioReference))
	if r != nil {
		c.Measured, c.Low, c.High, c.WithinReference = &r.Median, r.Low, r.High, new(r.Median <= baselineRatioReference)
		spread := "95 % interval " + r.Interval()
		if r.Low == nil {
			spread = fmt.Sprintf("too few pairs for an interval, range %.2f–%.2f", r.Min, r.Max)
		}
		c.Note = fmt.Sprintf("against bare QMP with equal priority (n = %d, %s)", r.Pairs, spread)
	}
	return c
}

// checkTransfers judges the transfers of the guest that Sauh migrated.
func checkTransfers(all []journal.Transfer) journal.Check {
	c := journal.Check{Name: "streams and downloads broken or with a wrong hash", Target: "0", Unit: ""}
	streams, files, broken := 0, 0, 0
	for _, t := range all {
		if t.Guest != migratingName {
			continue
		}
		if t.Kind == "stream" {
			streams++
		} else {
			files++
		}
		if !t.OK {
			broken++
		}
	}
	if streams > 0 && files > 0 {
		c.Measured = number(float64(broken))
	}
	c.Pass = streams > 0 && files > 0 && broken == 0
	c.Note = fmt.Sprintf("%d stream over a single connection, %d downloads", streams, files)
	return c
}

func judgeFailover(all []journal.Failover) journal.Parameter {
	var checks []journal.Check
	var starts, answers []time.Duration
	for _, kind := range []string{kindWorker, kindLeader} {
		f := journal.Failover{Kind: kind}
		if i := slices.IndexFunc(all, func(f journal.Failover) bool { return f.Kind == kind }); i >= 0 {
			f = all[i]
		}
		checks = append(checks, checkStart(f), checkRecovery(f))
		if d, ok := f.TimeToStart(); ok {
			starts = append(starts, d)
		}
		if d, ok := f.TimeToResponse(); ok {
			answers = append(answers, d)
		}
	}
	target := fmt.Sprintf("the guest answers < %g s after each power cut", recoveryLimit.Seconds())
	p := parameter("failover", target, "slowest start elsewhere", "s", maxSeconds(starts), checks...)
	p.Decisive = &journal.Figure{What: "slowest recovery", Unit: "s"}
	if len(answers) == expectedFailovers { // the slowest is unknown if a guest never answered
		p.Decisive.Measured = maxSeconds(answers)
	}
	return p
}

func maxSeconds(all []time.Duration) *float64 {
	if len(all) == 0 {
		return nil
	}
	return number(slices.Max(all).Seconds())
}

// references returns the reference times of a failover, which depend on the node's roles and the fence method.
func references(f journal.Failover) (start, answer time.Duration) {
	start, answer = leaseStartReference, responseReference
	if f.FencedBy == journal.FencedByBMC {
		start = bmcStartReference
	}
	if f.Kind == kindLeader {
		return start + leaderExtra, answer + leaderExtra
	}
	return start, answer
}

func checkStart(f journal.Failover) journal.Check {
	reference, _ := references(f)
	c := informational(f.Kind+": power cut → QEMU started elsewhere", "s", fmt.Sprintf("≤ %g s", reference.Seconds()))
	if d, ok := f.TimeToStart(); ok {
		c.Measured, c.WithinReference, c.Note = number(d.Seconds()), new(d <= reference), "Sauh's part"
	}
	return c
}

func checkRecovery(f journal.Failover) journal.Check {
	_, reference := references(f)
	c := journal.Check{
		Name: f.Kind + ": power cut → guest answers", Unit: "s",
		Target: fmt.Sprintf("< %g s", recoveryLimit.Seconds()), Reference: fmt.Sprintf("≤ %g s", reference.Seconds()),
	}
	if d, ok := f.TimeToResponse(); ok {
		c.Measured, c.Pass, c.WithinReference = number(d.Seconds()), d < recoveryLimit, new(d <= reference)
	}
	return c
}

func judgeData(r *journal.Run) journal.Parameter {
	ledger, blocks := checkLedger(r.Ledger), checkIntegrity(r.Integrity)
	return parameter("data integrity", "0 acknowledged records missing or wrong", "missing or wrong", "records",
		ledger.Measured, ledger, blocks)
}

// checkIntegrity judges the integrity workload (verified parallel disk writes). It requires a completed check after the
// migration of the local disk, and after each power cut.
func checkIntegrity(checks []journal.IntegrityCheck) journal.Check {
	c := journal.Check{Name: "scattered writes lost, and blocks corrupt", Target: "0"}
	acknowledged, lost, corrupt, completed := 0, 0, 0, 0
	for _, i := range checks {
		if i.Err == "" && i.Acknowledged > 0 {
			acknowledged, lost, corrupt, completed = acknowledged+i.Acknowledged, lost+i.Lost, corrupt+i.Corrupt,
				completed+1
		}
	}
	expected := max(len(checks), expectedFailovers+1)
	c.Note = fmt.Sprintf("%d writes acknowledged, %d lost, %d blocks corrupt, %d of %d comparisons completed",
		acknowledged, lost, corrupt, completed, expected)
	if completed == expected || lost+corrupt > 0 {
		c.Measured, c.Pass = number(float64(lost+corrupt)), lost+corrupt == 0
	}
	return c
}

func checkLedger(checks []journal.LedgerCheck) journal.Check {
	acknowledged, lost, wrong := journal.Totals(checks)
	c := journal.Check{Name: "acknowledged records that are missing or wrong", Target: "0", Unit: "records"}
	unreadable, afterFaults := 0, 0
	for _, l := range checks {
		if l.Err != "" {
			unreadable++
		} else if l.Guest == failingName {
			afterFaults++
		}
	}
	c.Note = fmt.Sprintf("%d records acknowledged, %d comparisons", acknowledged, len(checks)-unreadable)
	if unreadable > 0 {
		c.Note += fmt.Sprintf(", and %d that could not be completed", unreadable)
	}
	if len(checks) > unreadable {
		c.Measured = number(float64(lost + wrong))
	}
	c.Pass = acknowledged > 0 && lost+wrong == 0 && unreadable == 0 && afterFaults >= expectedFailovers
	return c
}

// medianOf returns the median. For an even count, that is the mean of the two middle values.
func medianOf(d []time.Duration) time.Duration {
	s := slices.Sorted(slices.Values(d))
	n := len(s)
	return (s[(n-1)/2] + s[n/2]) / 2
}

// number rounds to thousandths, which is the precision of the measurements.
func number(v float64) *float64 {
	v = math.Round(v*1000) / 1000
	return &v
}

func ms(d time.Duration) *float64 { return number(float64(d.Microseconds()) / 1000) }

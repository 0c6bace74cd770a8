package study

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/study/result"
)

// setupEstimate is the time to start a lab, or to set up a storage and boot a guest on it.
const setupEstimate = 35 * time.Second

// emulatedBoot is the time that a cloud image needs to boot without KVM.
const emulatedBoot = 150 * time.Second

// progress prints what a run does, and how long it will take.
type progress struct {
	out   io.Writer
	begin time.Time
	todo  []*result.Experiment
	total time.Duration // the estimate at the start
	boot  time.Duration // what each boot of the guest adds to the estimates

	mu sync.Mutex // serializes the lines
}

func newProgress(o Options, todo []*result.Experiment) *progress {
	p := &progress{out: o.Progress, begin: time.Now(), todo: todo}
	if _, err := os.Stat("/dev/kvm"); err != nil && o.Cluster == nil && o.Image != "" {
		p.boot = emulatedBoot
	}
	p.total = setupEstimate + p.remainingWork()
	return p
}

// remainingWork estimates the duration of the trials that have not run yet.
func (p *progress) remainingWork() (sum time.Duration) {
	storage := ""
	for _, e := range p.todo {
		if e.Remaining() > 0 && e.Storage != storage {
			if storage != "" {
				sum += setupEstimate
			}
			storage = e.Storage
			if len(e.Trials) == 0 {
				sum += p.boot
			}
		}
		trial := estimate(e.Spec)
		if e.InjectsFaults() && e.Fault != result.LinkCut && !e.Container || e.Kind == result.KSM {
			trial += p.boot
		}
		sum += time.Duration(e.Remaining()) * trial
	}
	return sum
}

// timeLeft scales the estimate of the remaining work by the speed so far. The constant prior keeps the first trials
// from dominating the result.
func (p *progress) timeLeft() time.Duration {
	const prior = 2 * time.Minute
	work := p.remainingWork()
	return time.Duration(float64(work) * float64(time.Since(p.begin)+prior) / float64(p.total-work+prior))
}

func formatMinutes(d time.Duration) string {
	if d < 45*time.Second {
		return "less than a minute"
	}
	return fmt.Sprintf("about %.0f min", d.Minutes())
}

// printf prints a line with the elapsed time. It replaces control characters, so that names and errors from the cluster
// cannot inject terminal escape sequences.
func (p *progress) printf(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	text := strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, fmt.Sprintf(format, args...))
	elapsed := int(time.Since(p.begin).Seconds())
	fmt.Fprintf(p.out, "%3d:%02d  %s\n", elapsed/60, elapsed%60, text)
}

func (p *progress) detailf(format string, args ...any) { p.printf("  "+format, args...) }

func (p *progress) announce(e *result.Experiment) {
	if e.Skipped != "" {
		p.printf("[%d/%d] %s: skipped: %s", slices.Index(p.todo, e)+1, len(p.todo), e.Name, e.Skipped)
		return
	}
	p.printf("[%d/%d] %s (%s left)", slices.Index(p.todo, e)+1, len(p.todo), e.Name, formatMinutes(p.timeLeft()))
}

// trial prints the main figures of an experiment's last trial.
func (p *progress) trial(e *result.Experiment) {
	t := e.Trials[len(e.Trials)-1]
	var parts []string
	if t.Error != "" {
		parts = append(parts, "FAILED: "+t.Error)
	}
	for _, f := range [][2]string{
		{result.DowntimeMS, "downtime %.0f ms"},
		{result.RestartDowntimeMS, "downtime with restart %.0f ms"},
		{result.TotalMS, "total %.0f ms"},
		{result.TunedDowntimeMS, "bare QMP with equal priority %.0f ms"},
		{result.TunedTotalMS, "total %.0f ms"},
		{result.LostFrames, "lost frames %.0f"},
		{result.ReadOnlyS, "read-only after %.1f s"},
		{result.RecoveryS, "recovery %.1f s"},
		{result.BootS, "guest boot %.1f s"},
		{result.Writers, "writers %.0f"},
		{result.UptimePct, "availability %.1f %%"},
		{result.Lost, "lost writes %.0f"},
		{result.IntegrityAcknowledged, "scattered writes %.0f"},
		{result.IntegrityLost, "lost %.0f"},
		{result.IntegrityCorrupt, "corrupt blocks %.0f"},
		{result.SyncWriteMS, "synchronous write %.1f ms"},
		{result.WriteMiBPS, "sequential write %.0f MiB/s"},
		{result.Bare(result.WriteMiBPS), "on a plain loop mount %.0f MiB/s"},
		{result.StartMS, "start %.0f ms"},
		{result.Bare(result.StartMS), "bare lxc-start %.0f ms"},
		{result.OverheadMiB, "overhead %.1f MiB"},
		{result.SavedMiB, "saved %.0f MiB"},
	} {
		if v, ok := t.Values[f[0]]; ok {
			parts = append(parts, fmt.Sprintf(f[1], v))
		}
	}
	p.detailf("%d of %d: %s", len(e.Trials), e.Runs, strings.Join(parts, ", "))
}

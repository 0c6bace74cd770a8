// Command runtests runs a tier of Sauh's tests for the Makefile, shows progress, and ends with a summary that fits on
// one screen. It installs nothing, and it never repeats a test.
//
//	runtests check           pure tests
//	runtests test            unit tests but the slow ones, a short simulation and the core lab tests
//	runtests race [AREA...]  those unit tests with the race detector
//	runtests full [AREA...]  everything that has not passed on this revision, or the given areas
//	runtests bench [AREA...] the benchmarks that have not finished on this revision, or the given areas
//
// With -list it prints the steps instead of running them. Start reading in tiers.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/lab/system"
)

func main() {
	list := flag.Bool("list", false, "print the steps instead of running them")
	minutes := flag.String("minutes", "", "time budget of the tiers full and bench")
	flag.Parse()
	if flag.NArg() == 0 {
		exit(2, fmt.Errorf("name a tier: %s", tierNames))
	}
	tier, areas := flag.Arg(0), strings.FieldsFunc(strings.Join(flag.Args()[1:], " "), isSeparator)
	budget, err := parseBudget(*minutes, tier)
	if err != nil {
		exit(2, err)
	}
	if tier != "check" && !*list {
		// The lab's system is the Debian root file system that `make setup` builds. Without it, tests use the host's
		// programs, and skip where those are missing.
		if err := system.Enter(); err != nil && !errors.Is(err, system.ErrUnavailable) {
			exit(1, err)
		}
	}
	src, err := readSource(".")
	if err != nil {
		exit(1, err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	var m machine
	if tier == "test" && !*list {
		m = inspectMachine(ctx)
	}
	p, err := planTier(src, m, tier, areas)
	if err != nil {
		exit(2, err)
	}
	if *list {
		for _, s := range p.steps() {
			fmt.Printf("%s\n\t%s\n", s.name, strings.Join(s.argv, " "))
		}
		return
	}
	log, err := createLog(filepath.Join("out", "test", tier+".log"))
	if err != nil {
		exit(1, err)
	}
	r := newReport(os.Stdout, log)
	var notes []string
	if tier == "full" || tier == "bench" {
		if notes, err = runAreas(ctx, src, tier, p, len(areas) > 0, budget, r); err != nil {
			exit(1, err)
		}
	} else {
		runSteps(ctx, p.steps(), r)
		notes = p.notes(os.Getenv("CI") == "true", r)
	}
	stop()
	r.summarize(append(notes, "Log: "+log.Name()))
	if err := log.Close(); err != nil {
		exit(1, err)
	}
	if !r.ok() {
		os.Exit(1)
	}
}

// runAreas runs the areas of the plan, and returns the notes for the summary. A budget of zero is no limit.
func runAreas(
	ctx context.Context, src source, tier string, p plan, named bool, budget time.Duration, r *report,
) ([]string, error) {
	h, all := history{dir: filepath.Join("out", "test", "results"), revision: revision(ctx)}, fullAreas(src)
	if tier == "bench" {
		h.dir, h.isBenchmark, h.keepFailed, all = filepath.Join("out", "test", "bench"), true, !named, benchAreas(src)
	}
	if os.MkdirAll(h.dir, 0o755) != nil || unix.Access(h.dir, unix.W_OK) != nil { // as in createLog
		var err error
		if h.dir, err = os.MkdirTemp("", "sauh-results-"); err != nil {
			return nil, err
		}
	}
	due := len(h.due(p.areas)) > 0
	// benchmark results take hours, so they are replaced only on request
	resume := budget > 0 || !named && (due || h.isBenchmark)
	if budget > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, budget, errOutOfTime)
		defer cancel()
	}
	err := h.run(ctx, p.areas, resume, r)
	notes := h.status(all)
	if h.keepFailed && !due {
		notes = append(notes, "All areas have finished on this revision. To repeat one, name it, as in AREA=unit.")
	}
	if ctx.Err() != nil && resume {
		notes = append(notes, fmt.Sprintf("Stopped: %v. Run the same command again to continue.", context.Cause(ctx)))
	}
	return notes, err
}

// notes says what the run left out. In CI, it also fails the run for what the machine could not test.
func (p plan) notes(ci bool, r *report) []string {
	var notes []string
	for _, gap := range p.unrunnable {
		notes = append(notes, fmt.Sprintf("Left out: %s, because %s.", gap.pkg, gap.text))
		if ci {
			r.failed = append(r.failed, result{gap.id, "left out, which is a failure with CI=true"})
		}
	}
	if p.omitted != "" {
		notes = append(notes, "Not part of this run: "+p.omitted+".")
	}
	return notes
}

func parseBudget(minutes, tier string) (time.Duration, error) {
	n, err := strconv.ParseUint(minutes, 10, 20)
	switch {
	case minutes == "":
		return 0, nil
	case tier != "full" && tier != "bench":
		return 0, fmt.Errorf("only make test-full and make bench take a time budget: omit MINUTES")
	case err != nil || n == 0:
		return 0, fmt.Errorf("MINUTES=%s is not a time budget: use a whole number, as in MINUTES=45", minutes)
	}
	return time.Duration(n) * time.Minute, nil
}

func isSeparator(r rune) bool { return r == ',' || r == ' ' }

// createLog falls back to a temporary file, because `sudo make test` leaves out/ to root and `make check` needs no
// root.
func createLog(name string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err == nil {
		if f, err := os.Create(name); err == nil {
			return f, nil
		}
	}
	return os.CreateTemp("", "sauh-*-"+filepath.Base(name))
}

func exit(code int, err error) {
	fmt.Fprintln(os.Stderr, "runtests:", err)
	os.Exit(code)
}

// Command runtests runs a tier of Sauh's tests for the Makefile, shows progress, and ends with the counts, the reason
// for each skip and a short account of each failure. It installs and builds nothing, and it never repeats a test.
//
//	runtests check          pure tests
//	runtests test           unit tests but the slow ones, a short simulation and the core lab tests
//	runtests full [AREA...] everything, or the given areas
//	runtests bench [AREA...] speed and memory targets
//
// With -list it prints the steps instead of running them. Start reading in tiers.go.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
)

func main() {
	list := flag.Bool("list", false, "print the steps instead of running them")
	flag.Parse()
	if flag.NArg() == 0 {
		exit(2, fmt.Errorf("name a tier: %s", tierNames))
	}
	tier, areas := flag.Arg(0), strings.FieldsFunc(strings.Join(flag.Args()[1:], " "), isSeparator)
	src, err := readSource(".")
	if err != nil {
		exit(1, err)
	}
	p, err := planTier(src, tier, areas)
	if err != nil {
		exit(2, err)
	}
	if *list {
		for _, s := range p.steps {
			fmt.Printf("%s\n\t%s\n", s.name, strings.Join(s.argv, " "))
		}
		return
	}
	logName := filepath.Join("out", "test", tier+".log")
	log, err := createLog(logName)
	if err != nil {
		exit(1, err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	r := newReport(os.Stdout, log)
	runSteps(ctx, p.steps, r)
	stop()
	fmt.Printf("\nFull output: %s\n", log.Name())
	r.summarize(p.omitted)
	if err := log.Close(); err != nil {
		exit(1, err)
	}
	if !r.ok() {
		os.Exit(1)
	}
}

func isSeparator(r rune) bool { return r == ',' || r == ' ' }

// createLog falls back to a temporary file, because `sudo make test` leaves out/ to root and `make check` needs no root.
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

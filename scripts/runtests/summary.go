package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

const (
	// excerptLines and excerptWidth bound what the summary repeats of one failure.
	excerptLines = 40
	excerptWidth = 300
)

// summarize prints the skips by reason, the failures, the time of each step and, as the last line, the counts.
func (r *report) summarize(omitted string) {
	slow := func(s result) bool { return strings.HasPrefix(s.text, testutil.SlowPrefix) }
	r.printSkips("Left to make test-full:", slices.DeleteFunc(slices.Clone(r.skipped), func(s result) bool { return !slow(s) }))
	r.printSkips("Skipped:", slices.DeleteFunc(slices.Clone(r.skipped), slow))
	if omitted != "" {
		fmt.Fprintf(r.out, "\nNot part of this run: %s.\n", omitted)
	}
	if len(r.failed) > 0 {
		fmt.Fprintln(r.out, "\nFailed:")
	}
	for _, f := range r.failed {
		fmt.Fprintf(r.out, "  %s\n", f.id)
		for _, line := range excerpt(f.text) {
			fmt.Fprintf(r.out, "      %.*s\n", excerptWidth, strings.TrimSpace(line))
		}
	}
	fmt.Fprintf(r.out, "\n%s\n%6s  in total\n\n%s\n", strings.Join(r.times, "\n"), clock(time.Since(r.start)),
		counts(r.passed, len(r.failed), len(r.skipped)))
}

func counts(passed, failed, skipped int) string {
	return fmt.Sprintf("%d passed, %d failed, %d skipped", passed, failed, skipped)
}

func (r *report) printSkips(title string, skips []result) {
	if len(skips) == 0 {
		return
	}
	byReason := map[string][]string{}
	for _, s := range skips {
		reason := strings.TrimPrefix(s.text, testutil.SlowPrefix)
		byReason[reason] = append(byReason[reason], s.String())
	}
	fmt.Fprintf(r.out, "\n%s\n", title)
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		fmt.Fprintf(r.out, "  %s\n      %s\n", reason, strings.Join(byReason[reason], "\n      "))
	}
}

// logged matches the first line of what a test logs, and the position in front of it.
var logged = regexp.MustCompile(`^ +[\w.-]+\.go:\d+: `)

// messages are the first lines of what a test logged, and the headline of a crash.
func messages(output string) []string {
	return slices.DeleteFunc(strings.Split(output, "\n"), func(line string) bool { return !logged.MatchString(line) && !crashed(line) })
}

var crash = regexp.MustCompile(`(?m)^(panic: |fatal error: |WARNING: DATA RACE)`)

func crashed(output string) bool { return crash.MatchString(output) }

// skipReason is the last message of a skipped test.
func skipReason(output string) string {
	all := messages(output)
	if len(all) > 0 {
		if reason := strings.TrimSpace(logged.ReplaceAllString(all[len(all)-1], "")); reason != "" {
			return reason
		}
	}
	return "no reason given"
}

// excerpt is the start of a crash report, or else the test's last messages, or else the end of the output.
func excerpt(output string) []string {
	if at := crash.FindStringIndex(output); at != nil {
		lines := strings.Split(strings.TrimSpace(output[at[0]:]), "\n")
		return lines[:min(len(lines), excerptLines)]
	}
	lines := messages(output)
	if len(lines) == 0 {
		lines = strings.Split(strings.TrimSpace(output), "\n")
	}
	return lines[max(0, len(lines)-excerptLines):]
}

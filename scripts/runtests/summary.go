package main

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// What the summary shows, so that it fits on one screen. The log has the complete lists.
const (
	screenWidth   = 118
	shownReasons  = 6
	shownFailures = 5
	shownSteps    = 6
	excerptLines  = 2
)

// summarize prints the skip reasons, the notes on what the run left out, the failures, the time of each step and, as
// the last line, the counts.
func (r *report) summarize(notes []string) {
	r.logLists()
	fmt.Fprintln(r.out)
	slow := func(s result) bool { return strings.HasPrefix(s.text, testutil.SlowPrefix) }
	var reasons []string
	for _, group := range byReason(slices.DeleteFunc(slices.Clone(r.skipped), slow)) {
		reasons = append(reasons, fmt.Sprintf("%6d  %s", len(group), group[0].text))
	}
	if n := len(slices.DeleteFunc(slices.Clone(r.skipped), func(s result) bool { return !slow(s) })); n > 0 {
		reasons = slices.Insert(reasons, 0, fmt.Sprintf("%6d  slow by nature (make test-full AREA=unit)", n))
	}
	r.printList("Skipped:", reasons, shownReasons, "reasons")
	for _, note := range notes {
		fmt.Fprintln(r.out, note)
	}
	var failures []string
	for _, f := range r.failed {
		failures = append(failures, "  "+strings.Join(append([]string{f.String()}, excerpt(f.text)...), "\n      "))
	}
	r.printList("Failed:", failures, shownFailures, "failures")
	r.printList("Time:", r.times, shownSteps, "steps")
	fmt.Fprintf(r.out, "%6s  in total\n\n%s\n", clock(time.Since(r.start)), r.tally)
}

func (r *report) printList(title string, entries []string, limit int, what string) {
	if len(entries) == 0 {
		return
	}
	fmt.Fprintln(r.out, title)
	for _, entry := range entries[:min(limit, len(entries))] {
		for line := range strings.SplitSeq(entry, "\n") {
			fmt.Fprintf(r.out, "%.*s\n", screenWidth, line)
		}
	}
	if len(entries) > limit {
		fmt.Fprintf(r.out, "        and %d more %s at the end of the log\n", len(entries)-limit, what)
	}
}

// logLists ends the log with every skipped and failed test.
func (r *report) logLists() {
	fmt.Fprintln(r.log, "\n== summary")
	for _, group := range byReason(r.skipped) {
		fmt.Fprintf(r.log, "Skipped (%d): %s\n", len(group), group[0].text)
		for _, s := range group {
			fmt.Fprintf(r.log, "    %s\n", s.id)
		}
	}
	for _, f := range r.failed {
		fmt.Fprintf(r.log, "Failed: %s\n    %s\n", f.id, strings.Join(excerpt(f.text), "\n    "))
	}
	fmt.Fprintf(r.log, "%s\n%s\n", strings.Join(r.times, "\n"), r.tally)
}

// byReason groups skips, the most frequent reason first.
func byReason(skips []result) [][]result {
	groups := map[string][]result{}
	for _, s := range skips {
		groups[s.text] = append(groups[s.text], s)
	}
	return slices.SortedFunc(maps.Values(groups), func(a, b []result) int {
		return cmp.Or(len(b)-len(a), cmp.Compare(a[0].text, b[0].text))
	})
}

// logPrefix matches the file and line that precede a message that a test logs.
var logPrefix = regexp.MustCompile(`^ +[\w.-]+\.go:\d+: `)

// messages are the first lines of what a test logged, and the headline of a crash.
func messages(output string) []string {
	return slices.DeleteFunc(strings.Split(output, "\n"), func(line string) bool {
		return !logPrefix.MatchString(line) && !crashed(line)
	})
}

var crash = regexp.MustCompile(`(?m)^(panic: |fatal error: |WARNING: DATA RACE)`)

func crashed(output string) bool { return crash.MatchString(output) }

// skipReason is the last message of a skipped test.
func skipReason(output string) string {
	all := messages(output)
	if len(all) > 0 {
		if reason := strings.TrimSpace(logPrefix.ReplaceAllString(all[len(all)-1], "")); reason != "" {
			return reason
		}
	}
	return "no reason given"
}

// excerpt is the start of a crash report, or else the test's last messages, or else the end of the output.
func excerpt(output string) []string {
	var lines []string
	if at := crash.FindStringIndex(output); at != nil {
		lines = strings.SplitN(output[at[0]:], "\n", 2)[:1]
	} else if lines = messages(output); len(lines) == 0 {
		lines = strings.Split(strings.TrimSpace(output), "\n")
	}
	lines = lines[max(0, len(lines)-excerptLines):]
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i])
	}
	return lines
}

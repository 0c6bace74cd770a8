package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// fakeArea has tests that print their events. The test whose name is in *hang never ends, and one named Test…Fails
// fails.
func fakeArea(name string, hang *string, tests ...string) area {
	stepsWithout := func(done []string) []step {
		script, total := "", 0
		for _, test := range tests {
			if slices.Contains(done, test) {
				continue
			}
			total++
			action := map[bool]string{true: "fail", false: "pass"}[strings.HasSuffix(test, "Fails")]
			if test == *hang {
				script += "echo hanging; exec sleep 600\n"
			}
			script += fmt.Sprintf(`echo '{"Action":%q,"Package":"m","Test":%q}'`+"\n", action, test)
		}
		return []step{{name: name, argv: []string{"sh", "-c", script}, jsonEvents: true, perTest: true, total: total}}
	}
	return area{name: name, steps: stepsWithout(nil), stepsWithout: stepsWithout}
}

// watcher collects the tests that ended, and uses up the time budget when a test hangs.
type watcher struct {
	ended  []string
	cancel context.CancelCauseFunc
}

func (w *watcher) Write(p []byte) (int, error) {
	if words := strings.Fields(string(p)); len(words) == 1 && words[0] == "hanging" {
		w.cancel(errOutOfTime)
	} else if len(words) > 3 && strings.HasPrefix(words[1], "[") {
		w.ended = append(w.ended, words[3])
	}
	return len(p), nil
}

func TestAFullRunContinuesWhereItStoppedAndTakesTheStalestAreaFirst(t *testing.T) {
	dir := t.TempDir()
	for _, tt := range []struct {
		name, revision, hang string
		resume               bool
		want, status         string
	}{
		{"the budget ends", "one", "TestB2", true, "TestA TestB1", "passed: a unfinished: b (1 done) not_run: c"},
		{"no progress", "one", "TestB2", true, "", "passed: a unfinished: b (1 done) not_run: c"},
		{"b has already run", "one", "", true, "TestC TestCFails TestB2", "passed: a, b failed: c"},
		{"only the failure is left", "one", "", true, "TestCFails", "passed: a, b failed: c"},
		{"new code", "two", "TestC", true, "TestA TestB1 TestB2", "passed: a, b unfinished: c"},
		{"c ran longest ago", "three", "TestB1", true, "TestC TestCFails TestA", "passed: a failed: c unfinished: b"},
		{"named areas run again", "one", "", false, "TestA TestB1 TestB2 TestC TestCFails", "passed: a, b failed: c"},
	} {
		areas := []area{
			fakeArea("a", &tt.hang, "TestA"), fakeArea("b", &tt.hang, "TestB1", "TestB2"),
			fakeArea("c", &tt.hang, "TestC", "TestCFails"),
		}
		ctx, cancel := context.WithCancelCause(t.Context())
		w := &watcher{cancel: cancel}
		h, r := history{dir: dir, revision: tt.revision}, newReport(w, io.Discard)
		testutil.Must(t, h.run(ctx, areas, tt.resume, r))
		var status []string
		for _, line := range h.status(areas)[1:] {
			status = append(status, strings.ReplaceAll(line[8:], "not run", "not_run"))
		}
		if got := strings.Join(w.ended, " "); got != tt.want || strings.Join(status, " ") != tt.status {
			t.Fatalf("%s: ran %q with the status %q, want %q and %q", tt.name, got, status, tt.want, tt.status)
		}
		if r.ok() == strings.Contains(tt.want, "Fails") {
			t.Errorf("%s: passed: %v", tt.name, r.ok())
		}
	}
}

func TestAnAreaWhosePackageFailedRunsAllItsTestsAgain(t *testing.T) {
	a := fakeArea("a", new(""), "TestA")
	a.steps[0].argv[2] += `echo '{"Action":"fail","Package":"m"}'`
	h := history{dir: t.TempDir(), revision: "one"}
	for range 2 {
		r := newReport(io.Discard, io.Discard)
		if err := h.run(t.Context(), []area{a}, true, r); err != nil || r.passed != 1 || h.read("a").Outcome != failed {
			t.Errorf("%d tests passed, %v, %+v; want 1 and a failed area", r.passed, err, h.read("a"))
		}
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errOutOfTime)
	r := newReport(io.Discard, io.Discard)
	if err := h.run(ctx, []area{a}, true, r); err != nil || r.ok() {
		t.Errorf("a run that did not reach the failed area passes: %v", err)
	}
}

func TestRevisionChangesWithEveryEditOrCommit(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	const commit = "git add . && git -c user.name=test -c user.email=test@example.org commit -qm change"
	var seen []string
	for _, change := range []string{
		"git init -q && echo 1 >a && " + commit, "echo 2 >a", "echo 1 >b", "echo 2 >b", commit,
	} {
		if out, err := exec.Command("sh", "-c", change).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", change, err, out)
		}
		got := revision(t.Context())
		if slices.Contains(seen, got) || got != revision(t.Context()) || strings.HasPrefix(got, "unknown") {
			t.Errorf("after %s, the revision is %s; earlier ones are %v", change, got, seen)
		}
		seen = append(seen, got)
	}
}

func TestABadTimeBudgetIsRefused(t *testing.T) {
	for _, minutes := range []string{"0", "-5", "45m", "1.5", "99999999999"} {
		if _, err := parseBudget(minutes, "full"); err == nil || !strings.Contains(err.Error(), "MINUTES=45") {
			t.Errorf("%s: got %v", minutes, err)
		}
	}
	if _, err := parseBudget("5", "test"); err == nil {
		t.Error("make test accepts a budget that it does not enforce")
	}
}

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// outcome runs the steps and returns the summary and whether the run passed.
func outcome(ctx context.Context, steps ...step) (string, bool) {
	var out strings.Builder
	r := newReport(io.Discard, io.Discard)
	runSteps(ctx, steps, r)
	r.out = &out
	r.summarize(nil)
	return out.String(), r.ok()
}

func TestTheSummaryAccountsForWhatGoTestReports(t *testing.T) {
	for name, tt := range map[string]struct {
		code  string
		flags []string
		want  []string // the last is the closing line
	}{
		"skips": {code: `
			func TestA(t *testing.T) {}
			func TestB(t *testing.T) { t.Log("starting"); t.Skip("needs a tape drive") }
			func TestC(t *testing.T) { t.Skip("` + testutil.SlowPrefix + `boots a guest") }
			func TestD(t *testing.T) { t.SkipNow() }`, want: []string{
			"Skipped:\n     1  slow by nature (make test-full AREA=unit)\n     1  needs a tape drive\n" +
				"     1  no reason given\n",
			"1 passed, 0 failed, 3 skipped",
		}},
		"failed subtest": {
			code: `func TestA(t *testing.T) { t.Run("x", func(t *testing.T) { t.Error("got 1, want 2") }) }`,
			want: []string{"m TestA/x\n", "got 1, want 2", "0 passed, 1 failed, 0 skipped"},
		},
		"crash": {
			code: `func TestA(t *testing.T) { go panic("boom"); select {} }`,
			want: []string{"m TestA\n      panic: boom", "0 passed, 1 failed, 0 skipped"},
		},
		"failed TestMain": {
			code: `func TestA(t *testing.T) {}; func TestMain(m *testing.M) { m.Run(); panic("two writers") }`,
			want: []string{"two writers", "1 passed, 1 failed, 0 skipped"},
		},
		"compile error": {
			code: `func TestA(t *testing.T) { missing() }`,
			want: []string{"undefined: missing", "0 passed, 1 failed, 0 skipped"},
		},
		"nothing selected": {
			code: `func TestA(t *testing.T) {}`, flags: []string{"-run", "TestB"},
			want: []string{"no test ran", "0 passed, 1 failed, 0 skipped"},
		},
		"missed target": {
			code:  `func BenchmarkA(b *testing.B) {}; func BenchmarkB(b *testing.B) { b.Error("too slow") }`,
			flags: []string{"-bench", ".", "-benchtime", "1x"},
			want:  []string{"m BenchmarkB\n", "too slow", "1 passed, 1 failed, 0 skipped"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for file, text := range map[string]string{
				"go.mod": "module m\n", "m_test.go": "package m\nimport \"testing\"\n" + tt.code,
			} {
				if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			got, ok := outcome(t.Context(), goTest("step", []string{"."}, tt.flags...))
			closing := tt.want[len(tt.want)-1]
			if ok != strings.Contains(closing, " 0 failed") || !strings.HasSuffix(got, "\n"+closing+"\n") {
				t.Errorf("passed: %v, want the closing line %q:\n%s", ok, closing, got)
			}
			for _, want := range tt.want {
				if !strings.Contains(got, want) {
					t.Errorf("the summary lacks %q:\n%s", want, got)
				}
			}
		})
	}
}

func TestAFailedCommandFailsTheRunAndLaterStepsStillRun(t *testing.T) {
	got, ok := outcome(t.Context(),
		step{name: "first", argv: []string{"sh", "-c", "echo seed 7 breaks a rule; exit 1"}},
		step{name: "second", argv: []string{"true"}})
	if ok || !strings.Contains(got, "seed 7 breaks a rule") ||
		!strings.HasSuffix(got, "\n1 passed, 1 failed, 0 skipped\n") {
		t.Errorf("passed: %v\n%s", ok, got)
	}
}

func TestALabStepFailsIfASelectedTestDidNotRun(t *testing.T) {
	const events = `{"Action":"pass","Package":"m","Test":"TestA"}`
	got, ok := outcome(t.Context(), step{
		name: "lab", argv: []string{"echo", events}, jsonEvents: true, perTest: true, total: 2,
	})
	if ok || !strings.Contains(got, "only 1 of 2 ran") {
		t.Errorf("passed: %v\n%s", ok, got)
	}
}

func TestAnInterruptedRunFailsAndStartsNoFurtherStep(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	got, ok := outcome(ctx, step{name: "first", argv: []string{"true"}}, step{name: "second", argv: []string{"true"}})
	if ok || strings.Contains(got, "second") {
		t.Errorf("passed: %v\n%s", ok, got)
	}
}

func TestTheSummaryFitsOnOneScreenAndTheLogHasTheLists(t *testing.T) {
	var out, log strings.Builder
	r := newReport(&out, &log)
	for i := range 200 {
		test := id{"m", fmt.Sprint("Test", i)}
		r.skipped = append(r.skipped, result{test, fmt.Sprint("reason ", min(i, 100))})
		r.failed = append(r.failed, result{
			test, strings.Repeat("    m_test.go:1: "+strings.Repeat("long ", 99)+"\n", 50),
		})
		r.times = append(r.times, "a step")
	}
	r.summarize([]string{"a note"})
	lines := strings.Split(out.String(), "\n")
	if len(lines) > 40 || lines[2] != "   100  reason 100" {
		t.Errorf("%d lines, want at most 40 and the most frequent reason first:\n%s", len(lines), &out)
	}
	for _, line := range lines {
		if len(line) > 120 {
			t.Errorf("too long: %s", line)
		}
	}
	for _, want := range []string{"Skipped (1): reason 99\n    m Test99\n", "Failed: m Test199\n"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %q", want)
		}
	}
}

func TestBackgroundStepsRunBesideTheNextStepOnly(t *testing.T) {
	t.Chdir(t.TempDir())
	sh := func(script string) []string { return []string{"timeout", "60", "sh", "-c", script} }
	got, ok := outcome(t.Context(),
		step{
			name: "behind", argv: sh("until [ -e a ]; do sleep 0.01; done; touch b"), background: true, setupOnly: true,
		},
		step{name: "also behind", argv: sh("test -e b && touch c"), background: true},
		step{name: "in front", argv: sh("touch a")},
		step{name: "after", argv: sh("test -e c")})
	if !ok || !strings.HasSuffix(got, "\n3 passed, 0 failed, 0 skipped\n") {
		t.Errorf("passed: %v\n%s", ok, got)
	}
}

package cli_test

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	difference "github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/doctor"
)

// The manual lists what can be found as the table has it.
func TestTheManualHasEveryFinding(t *testing.T) {
	const page, begin, end = "../../docs/reference/doctor.md", "<!-- findings, written by go test ./internal/cli -run Manual -update -->\n", "<!-- end -->\n"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	head, rest, found := strings.Cut(string(text), begin)
	_, tail, closed := strings.Cut(rest, end)
	if !found || !closed {
		t.Fatalf("%s has no lines %s and %s", page, begin, end)
	}
	want := head + begin + findings() + end + tail
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if diff := difference.Diff(want, string(text)); diff != "" {
		t.Errorf("%s differs (-want +got); write it with -update:\n%s", page, diff)
	}
}

func findings() string {
	all := doctor.Problems()
	slices.SortStableFunc(all, func(a, b doctor.Problem) int { return cmp.Compare(a.Code, b.Code) })
	var out strings.Builder
	out.WriteString("| code | | what is wrong | what to do |\n|---|---|---|---|\n")
	for _, p := range all {
		fmt.Fprintf(&out, "| `%s` | %s | %s | %s |\n", p.Code, p.Severity, p.Says, regexp.MustCompile(`\B'([^']+)'\B`).ReplaceAllString(p.Do, "`$1`"))
	}
	return out.String()
}

func TestTheCommandsThatFindingsRecommendExist(t *testing.T) {
	named := 0
	for _, p := range doctor.Problems() {
		for _, match := range regexp.MustCompile(`'sauh ([^']+)'`).FindAllStringSubmatch(p.Do, -1) {
			words := strings.Fields(match[1])
			if i := slices.IndexFunc(words, func(w string) bool { return strings.ToLower(w) != w }); i >= 0 {
				words = words[:i] // what follows are arguments
			}
			named++
			var stderr strings.Builder
			m := &cli.Program{Env: command.Env{Stdout: io.Discard, Stderr: &stderr, Getenv: func(string) string { return "" }, Now: now}}
			if m.Run(t.Context(), append([]string{"help"}, words...)) != 0 {
				t.Errorf("%s: %s", p.Code, stderr.String())
			}
		}
	}
	if named < 10 {
		t.Errorf("only %d commands were found", named)
	}
}

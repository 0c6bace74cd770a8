package cli_test

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/testutil/golden"
)

// The table of findings in the manual is generated from doctor.Problems.
func TestTheManualHasEveryFinding(t *testing.T) {
	golden.CheckSection(t, "../../docs/reference/doctor.md", "go test ./internal/cli -run Manual -update", findings())
}

func findings() string {
	all := doctor.Problems()
	slices.SortStableFunc(all, func(a, b doctor.Problem) int { return cmp.Compare(a.Code, b.Code) })
	var out strings.Builder
	out.WriteString("| Code | Severity | Problem | Remedy |\n|---|---|---|---|\n")
	for _, p := range all {
		fmt.Fprintf(&out, "| `%s` | %s | %s | %s |\n",
			p.Code, p.Severity, p.Summary, regexp.MustCompile(`\B'([^']+)'\B`).ReplaceAllString(p.Remedy, "`$1`"))
	}
	return out.String()
}

func TestTheCommandsThatFindingsRecommendExist(t *testing.T) {
	named := 0
	for _, p := range doctor.Problems() {
		for _, match := range regexp.MustCompile(`'sauh ([^']+)'`).FindAllStringSubmatch(p.Remedy, -1) {
			words := strings.Fields(match[1])
			if i := slices.IndexFunc(words, func(w string) bool { return strings.ToLower(w) != w }); i >= 0 {
				words = words[:i] // the rest are arguments
			}
			flag := ""
			if i := slices.IndexFunc(words, func(w string) bool { return w[0] == '-' }); i >= 0 {
				words, flag = words[:i], words[i]
			}
			named++
			var stdout, stderr strings.Builder
			m := &cli.Program{
				Env: command.Env{Stdout: &stdout, Stderr: &stderr, Getenv: func(string) string { return "" }, Now: now},
			}
			if m.Run(t.Context(), append([]string{"help"}, words...)) != 0 || !strings.Contains(stdout.String(), flag) {
				t.Errorf("%s: no such command or flag: %s %s", p.Code, match[1], stderr.String())
			}
		}
	}
	if named < 10 {
		t.Errorf("only %d commands were found", named)
	}
}

//go:build lab

package labtest

import (
	"bytes"
	"strings"

	"sauh.dev/sauh/internal/testutil/howto"
)

// procedure runs the commands of a how-to page's section on lab nodes. The test fails unless it uses all of them. For a
// command that is expected to fail or must be polled, get its text from Command.
type procedure struct {
	*howto.Section
	r *testLab
}

// HowTo opens a section of a page in docs/how-to.
func (r *testLab) HowTo(page, heading string) procedure {
	r.t.Helper()
	return procedure{howto.Open(r.t, page, heading), r}
}

// Step runs the next command with sh and returns its standard output. replace has pairs of placeholder and value.
func (p procedure) Step(node string, replace ...string) string {
	p.r.t.Helper()
	return p.run(node, []string{p.Command(replace...)})
}

// Run is Step for the rest of the current code block, whose commands share one shell.
func (p procedure) Run(node string, replace ...string) string {
	p.r.t.Helper()
	return p.run(node, p.Block(replace...))
}

func (p procedure) run(node string, commands []string) string {
	p.r.t.Helper()
	script := strings.Join(commands, "\n")
	cmd := p.r.Exec(p.r.ctx(waitTimeout), node, "sh", "-ec", script)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		p.r.t.Fatalf("on %s: %s: %v\n%s%s", node, script, err, &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String())
}

// Package setup prepares a machine as a node: it is `sauh init` without the command line. It does not create or join a
// cluster.
//
// Invariant: planning changes nothing, and a plan contains only steps that are still needed, so a plan that was
// interrupted is completed by the next one. Start reading with [Machine.Plan].
package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// Machine is the machine to prepare.
type Machine struct {
	// Root is "/" except in tests.
	Root string
	// Program is the path of sauh.
	Program    string
	Interfaces func(context.Context) ([]network.Interface, error)
	Network    Network
	// Run runs a program and returns its standard output.
	Run func(ctx context.Context, argv ...string) ([]byte, error)
	Now func() time.Time
}

// Step is one change.
type Step struct {
	Summary string
	// Details are the lines that the step removes from a file ("- ") or adds to it ("+ ").
	Details []string
	do      func(context.Context) error
}

// Plan is what remains to be done on a machine.
type Plan struct {
	Steps []Step
	// Warnings can grow during Apply.
	Warnings []string
	// Member is set if the node is already in a cluster.
	Member bool
	// Backups is the directory that receives a copy of each file before it is changed.
	Backups string
}

// planner builds a Plan.
type planner struct {
	Machine
	Options
	Plan
	links []network.Interface
	// unitsChanged and configChanged tell [planner.services] what to reload.
	unitsChanged, configChanged bool
}

// Plan validates o and compares the machine with it. Empty options take the values of [Machine.Defaults]. Invalid
// input is a *model.InvalidError whose Param is the name of the flag.
func (m Machine) Plan(ctx context.Context, o Options) (*Plan, error) {
	p := &planner{Machine: m, Options: o}
	p.Backups = m.backupDir()
	for _, part := range []func(context.Context) error{
		p.complete, p.checkUnits, p.network, p.hostname, p.hosts, p.clock, p.watchdog, p.lvm, p.storage, p.agentConfig,
		p.services, p.containers, p.repository, p.pinNICs,
	} {
		if err := part(ctx); err != nil {
			return nil, err
		}
	}
	return &p.Plan, nil
}

// Apply performs the steps in order and stops at the first failure. It calls starting before each step. A step that has
// begun is not canceled with ctx.
func (p *Plan) Apply(ctx context.Context, starting func(Step)) error {
	// Long enough for ifupdown2 on a slow machine, or for a service that waits for the network.
	const stepTimeout = 10 * time.Minute
	for _, s := range p.Steps {
		if err := ctx.Err(); err != nil {
			return err
		}
		starting(s)
		stepCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTimeout)
		err := s.do(stepCtx)
		cancel()
		if err != nil {
			return fmt.Errorf("%s: %w; correct this and run 'sauh init' again", s.Summary, err)
		}
	}
	return nil
}

func (p *planner) warn(format string, args ...any) {
	p.Warnings = append(p.Warnings, fmt.Sprintf(format, args...))
}

// run adds a step that runs a program.
func (p *planner) run(argv ...string) {
	p.Steps = append(p.Steps, Step{Summary: "run " + strings.Join(argv, " "), do: func(ctx context.Context) error {
		_, err := p.Run(ctx, argv...)
		return err
	}})
}

// succeeds runs a program at once, and reports whether its exit status is 0.
func (p *planner) succeeds(ctx context.Context, argv ...string) bool {
	_, err := p.Run(ctx, argv...)
	return err == nil
}

// edit adds a step that rewrites a file, unless change returns the text as it is. It reports whether it added the step.
func (p *planner) edit(name string, change func(old string) string) (bool, error) {
	old, err := p.read(name)
	if err != nil {
		return false, err
	}
	text := change(old)
	if text == old {
		return false, nil
	}
	p.Steps = append(p.Steps, Step{
		Summary: "write " + name, Details: changedLines(old, text),
		do: func(context.Context) error { return p.replace(name, old, text) },
	})
	return true, nil
}

// write is edit for a file whose text does not depend on the old one.
func (p *planner) write(name, text string) (bool, error) {
	return p.edit(name, func(string) string { return text })
}

// checkUnchanged fails if a file no longer has the text that the plan was made for.
func (p *planner) checkUnchanged(name, old string) error {
	now, err := p.read(name)
	if err == nil && now != old {
		return fmt.Errorf("%s was changed after the plan was made", name)
	}
	return err
}

// replace backs a file up and writes it atomically. It keeps the file's mode, and writes through a symbolic link.
func (p *planner) replace(name, old, text string) error {
	if err := p.checkUnchanged(name, old); err != nil {
		return err
	}
	path, mode := p.path(name), fs.FileMode(0o644)
	if info, err := os.Stat(path); err == nil {
		mode = info.Mode().Perm()
		if path, err = filepath.EvalSymlinks(path); err != nil {
			return err
		}
		if err := sys.WriteFile(p.path(p.Backups+name), []byte(old)); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := sys.WriteFile(path, []byte(text)); err != nil {
		return err
	}
	return os.Chmod(path, mode)
}

// changedLines lists the lines that are only in old, and then those that are only in text. It ignores blank lines.
func changedLines(old, text string) []string {
	split := func(s string) []string { return strings.FieldsFunc(s, func(r rune) bool { return r == '\n' }) }
	before, after := split(old), split(text)
	var removed, added []string
	for _, line := range before {
		// An indented line counts as kept only if it is next in the new text, so that an option shows when it moves to
		// a later stanza.
		if len(after) > 0 && after[0] == line {
			after = after[1:]
		} else if at := slices.Index(after, line); at >= 0 && !strings.ContainsAny(line[:1], " \t") {
			added, after = append(added, after[:at]...), after[at+1:]
		} else {
			removed = append(removed, "- "+line)
		}
	}
	for _, line := range append(added, after...) {
		removed = append(removed, "+ "+line)
	}
	return removed
}

func (m Machine) backupDir() string { return "/var/backups/sauh/" + m.Now().Format("20060102-150405") }

func (m Machine) path(name string) string { return filepath.Join(m.Root, name) }

func (m Machine) exists(name string) bool {
	_, err := os.Stat(m.path(name))
	return err == nil
}

// read returns "" for a missing file.
func (m Machine) read(name string) (string, error) {
	text, err := os.ReadFile(m.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(text), err
}

// attribute returns the value of a file in /sys or /proc, or "" if the kernel does not provide it.
func (m Machine) attribute(name string) string {
	text, _ := m.read(name)
	return strings.TrimSpace(text)
}

package lxc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"
)

// earlyExit is how long a start watches an application (a container with an entry point instead of an init system), so
// that it can report one that fails immediately.
const earlyExit = 250 * time.Millisecond

// outputFile has the console output of an application. It is outside the container's directory, so it outlasts the
// container.
func (s Spec) outputFile() string { return s.path() + ".log" }

func (s Spec) keepsOutput() bool { return len(s.Entrypoint) > 0 && s.Console }

func (s Spec) writeOutputConfig(w *configWriter) {
	if s.keepsOutput() {
		w.set("lxc.console.logfile", s.outputFile())
		w.set("lxc.console.size", "128kB") // LXC empties the file when it is full
	}
}

// resetOutput discards the output of the previous run.
func (s Spec) resetOutput() error {
	if err := os.Remove(s.outputFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !s.keepsOutput() {
		return nil
	}
	return os.WriteFile(s.outputFile(), nil, 0o600)
}

// describeOutput returns the end of an application's output as a clause to append to a message, or "".
func (s Spec) describeOutput() string {
	const most = 300
	content, _ := os.ReadFile(s.outputFile()) // there is none for an init system
	text := strings.Join(strings.Fields(string(content)), " ")
	if text == "" {
		return ""
	}
	return fmt.Sprintf("; its output, in %s, ends with %q", s.outputFile(), text[max(len(text)-most, 0):])
}

// warnOfEarlyExit does not fail the start, because an application may simply have finished its work.
func (p *Process) warnOfEarlyExit(ctx context.Context, logf func(string, ...any)) {
	s := p.Spec()
	if len(s.Entrypoint) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, earlyExit)
	defer cancel()
	if poll(ctx, p.monitor.Ended) == nil {
		logf("WARN: the command of container %s exited immediately%s", s.VMID, s.describeOutput())
	}
}

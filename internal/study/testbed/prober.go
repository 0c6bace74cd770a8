package testbed

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/lab/probe"
)

// prober is a running `sauh lab probe`, a client that measures a guest from outside, and the file that logs its output.
type prober struct {
	cmd     *exec.Cmd
	path    string
	started chan struct{} // closed at its first line; a signal before that would kill the probe without a summary
	done    chan struct{}
	last    []byte // its last line; valid when done is closed
	err     error  // valid when done is closed
}

// stopTimeout is how long a probe may take to write its summary.
const stopTimeout = time.Minute

// createProbeLog creates a probe's log file under the next free name, so a resumed study keeps its earlier logs.
func (b *Testbed) createProbeLog(kind string, g *Guest) (*os.File, error) {
	for n := 1; ; n++ {
		name := fmt.Sprintf("%s-%s-%02d.jsonl", kind, g.ID, n)
		if n == 1 && (kind == "echo" || kind == "stream") {
			name = fmt.Sprintf("%s-%s.jsonl", kind, g.ID)
		}
		f, err := os.OpenFile(filepath.Join(b.Out, "probes", name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
}

// probeCommand prepares a probe of a guest in a session of its own, which Ctrl-C on the terminal does not reach.
func (b *Testbed) probeCommand(ctx context.Context, g *Guest, kind string, args ...string) *exec.Cmd {
	cmd := b.Site.command(ctx,
		append([]string{"lab", "probe", kind, "--target", g.address.Addr().String()}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
	return cmd
}

// runProbe runs a probe that ends by itself, and returns its output even if it fails.
func (b *Testbed) runProbe(ctx context.Context, g *Guest, kind string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	cmd := b.probeCommand(ctx, g, kind, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s probe of %s: %w: %s", kind, g.Name(), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, err
}

// startProber runs a probe until it is stopped or the Testbed is closed. onLine, unless nil, is called in another
// goroutine for each line of its output.
func (b *Testbed) startProber(g *Guest, onLine func([]byte), kind string, args ...string) (*prober, error) {
	file, err := b.createProbeLog(kind, g)
	if err != nil {
		return nil, fmt.Errorf("start the %s probe: %w", kind, err)
	}
	p := &prober{path: file.Name(), started: make(chan struct{}), done: make(chan struct{})}
	p.cmd = b.probeCommand(context.Background(), g, kind, args...)
	var stderr bytes.Buffer
	p.cmd.Stderr = &stderr
	out, err := p.cmd.StdoutPipe()
	if err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the %s probe: %w", kind, err), file.Close())
	}
	b.wg.Go(func() {
		defer close(p.done)
		readErr := p.read(io.TeeReader(out, file), onLine)
		if readErr != nil {
			_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) // it would block on its full pipe
		}
		if err := errors.Join(readErr, p.cmd.Wait(), file.Close()); err != nil {
			p.err = fmt.Errorf("%s probe of %s: %w: %s", kind, g.Name(), err, bytes.TrimSpace(stderr.Bytes()))
		}
	})
	b.wg.Go(func() {
		select {
		case <-b.backgroundCtx.Done():
			_ = p.stop()
		case <-p.done:
		}
	})
	return p, nil
}

func (p *prober) read(r io.Reader, onLine func([]byte)) error {
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		if p.last == nil {
			close(p.started)
		}
		p.last = append([]byte{}, lines.Bytes()...)
		if onLine != nil {
			onLine(p.last)
		}
	}
	return lines.Err()
}

// exited returns an error if the probe is no longer running.
func (p *prober) exited() error {
	select {
	case <-p.done:
		return errors.Join(fmt.Errorf("the probe that writes %s has exited", filepath.Base(p.path)), p.err)
	default:
		return nil
	}
}

// stop lets the probe write its summary, and waits. It is idempotent.
func (p *prober) stop() error {
	timeout := time.NewTimer(stopTimeout)
	defer timeout.Stop()
	for started := p.started; ; {
		select {
		case <-p.done:
			return p.err
		case <-started:
			if started = nil; p.exited() == nil {
				_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGINT)
			}
		case <-timeout.C:
			_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL)
		}
	}
}

// summary decodes the last line of a probe that has exited.
func (p *prober) summary(v any) error {
	var line struct{ Kind string }
	if json.Unmarshal(p.last, &line) != nil || line.Kind != probe.KindSummary {
		return errors.Join(fmt.Errorf("%s ends without a summary", filepath.Base(p.path)), p.err)
	}
	return json.Unmarshal(p.last, v)
}

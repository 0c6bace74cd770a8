package lab

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/testutil"
)

// execute runs a command and returns what it printed.
func execute(ctx context.Context, cmd *cobra.Command, args ...string) (string, error) {
	var out bytes.Buffer
	cmd.SetArgs(args)
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	cmd.SilenceErrors, cmd.SilenceUsage = true, true
	err := cmd.ExecuteContext(ctx)
	return out.String(), err
}

func TestAProbeWritesItsFileUntilItIsStopped(t *testing.T) {
	conn, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	file := filepath.Join(t.TempDir(), "echo.jsonl")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() { // stops the probe once it has recorded three samples
		defer cancel()
		_ = testutil.Poll(10*time.Millisecond, time.Minute, func() error { // the checks below report a timeout
			text, _ := os.ReadFile(file)
			if series, _ := probe.ReadEcho(bytes.NewReader(text)); len(series) < 3 && ctx.Err() == nil {
				return errors.New("fewer than three samples")
			}
			return nil
		})
	}()
	if _, err := execute(ctx, probeCommand(), "echo", "--target", conn.LocalAddr().String(), "--out", file,
		"--timeout", "10ms"); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if !strings.HasPrefix(lines[0], `{"kind":"start","probe":"echo"`) ||
		!strings.HasPrefix(lines[len(lines)-1], `{"kind":"summary"`) {
		t.Errorf("first line %s\nlast line %s", lines[0], lines[len(lines)-1])
	}
	series, err := probe.ReadEcho(bytes.NewReader(text))
	if err != nil || len(series) < 3 {
		t.Errorf("%d samples, %v", len(series), err)
	}
}

func TestBadProbeAndImageFlagsSuggestFix(t *testing.T) {
	dir := t.TempDir()
	for name, c := range map[string]struct {
		cmd  *cobra.Command
		args []string
		want string
	}{
		"no target":     {probeCommand(), []string{"echo"}, "target"},
		"no history":    {probeCommand(), []string{"verify", "--target", "127.0.0.1"}, "requires at least 1 arg"},
		"lost history":  {probeCommand(), []string{"verify", "--target", "127.0.0.1", dir + "/none"}, "none"},
		"no image file": {imageCommand(), []string{"build"}, "out"},
		"no guest":      {imageCommand(), []string{"build", "--out", dir + "/x"}, "lib/sauh/sauh-guest"},
		"bad address": {
			imageCommand(), []string{"build", "--out", dir + "/x", "--ip", "10.0.0.1"}, "such as 10.10.1.100/24",
		},
		"bad gateway": {
			imageCommand(),
			[]string{"build", "--out", dir + "/x", "--ip", "10.0.0.1/24", "--gateway", "x"},
			"--gateway x",
		},
		"bad host name": {
			imageCommand(),
			[]string{"build", "--out", dir + "/x", "--ip", "10.0.0.1/24", "--hostname", "A B"},
			"lower-case",
		},
	} {
		if _, err := execute(t.Context(), c.cmd, c.args...); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
	if _, err := os.Stat(dir + "/x"); err == nil {
		t.Error("a file was left behind")
	}
}

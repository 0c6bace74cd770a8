package qga_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qga"
)

// realAgent runs qemu-ga on this machine. It must not be allowed to freeze file systems.
func realAgent(t *testing.T) *qga.Client {
	t.Helper()
	program, err := exec.LookPath("qemu-ga")
	if err != nil {
		t.Skip("qemu-guest-agent is not installed: scripts/setup.sh does that")
	}
	dir, err := os.MkdirTemp("", "qga") // the test's own directory may be too long for a socket's path
	must(t, err)
	socket := filepath.Join(dir, "s")
	var output bytes.Buffer
	cmd := exec.Command(program, "-m", "unix-listen", "-p", socket, "-t", dir, "-f", filepath.Join(dir, "pid"))
	cmd.Stderr = &output
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait(); _ = os.RemoveAll(dir) })
	c := qga.Open(socket)
	if err := testutil.Poll(10*time.Millisecond, testutil.Timeout, func() error {
		return c.Ping(t.Context())
	}); err != nil {
		t.Fatalf("%v: %s", err, output.String())
	}
	return c
}

func TestClientWorksWithRealAgent(t *testing.T) {
	c := realAgent(t)
	info, err := c.Info(t.Context())
	if err != nil || !supports(info, "guest-exec") {
		t.Errorf("%+v %v", info, err)
	}
	if all, err := c.Interfaces(t.Context()); err != nil || len(all) == 0 {
		t.Errorf("%+v %v", all, err)
	}
	got, err := run(t, c, qga.Program{
		Path: "/bin/sh", Args: []string{"-c", "cat; echo no >&2; exit 3"}, Input: []byte("yes"), Capture: true,
	})
	if diff := cmp.Diff(qga.ExecStatus{Exited: true, ExitCode: 3, Out: []byte("yes"), Err: []byte("no\n")},
		got); diff != "" || err != nil {
		t.Errorf("%v %s", err, diff)
	}
	if _, err := c.Exec(t.Context(), qga.Program{Path: "/no/such/program"}); err == nil {
		t.Error("a missing program was started")
	}
}

func TestRealAgentTransfersFiles(t *testing.T) {
	c := realAgent(t)
	file := filepath.Join(t.TempDir(), "f")
	want := bytes.Repeat([]byte("0123456789"), 120_000) // slightly more than one chunk
	must(t, c.WriteFile(t.Context(), file, want[:1_100_000], false))
	must(t, c.WriteFile(t.Context(), file, want[1_100_000:], true))
	got, more, err := c.ReadFile(t.Context(), file, 0, len(want))
	if err != nil || more || !bytes.Equal(got, want) {
		t.Errorf("%d bytes, more %v, %v", len(got), more, err)
	}
	got, more, err = c.ReadFile(t.Context(), file, 999_998, 4)
	if err != nil || !more || string(got) != "8901" {
		t.Errorf("%q, more %v, %v", got, more, err)
	}
}

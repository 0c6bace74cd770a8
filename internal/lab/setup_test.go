package lab

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// exchange sends a text, closes its side of the connection and returns all that comes back.
func exchange(t *testing.T, address, text string) string {
	t.Helper()
	c, err := net.Dial("tcp4", address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _ = c.Write([]byte(text))
	_ = c.(*net.TCPConn).CloseWrite()
	reply, _ := io.ReadAll(c)
	return string(reply)
}

func TestForwardedPortReachesNodeUntilLabIsDown(t *testing.T) {
	t.Parallel()
	r := newLab(t, 2, Unit{Name: "api", Argv: []string{"sauh", "helper", "echo", ":8006"}})
	var listeners Listeners
	for range 2 {
		l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, l)
	}
	if err := r.Forward(t.Context(), append(listeners, listeners...)); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("more listeners than nodes and cluster address: %v", err)
	}
	if err := r.Forward(t.Context(), listeners); err != nil {
		t.Fatal(err)
	}
	listeners.Close()
	mustRespond := func(node string) {
		t.Helper()
		address := nodeStatus(t, r, node).Forward
		testutil.Eventually(t, node+" answers", func() bool { return exchange(t, address, "hello") == node+": hello" })
	}
	mustRespond("n1")
	mustRespond("n2")
	power(t, r, "n2", PowerCycle)
	mustRespond("n2")
	port := listeners[0].Addr().(*net.TCPAddr).Port
	if _, err := ListenLoopback(port, 1); !errors.Is(err, model.ErrConflict) {
		t.Errorf("listen on a forwarded port: %v", err)
	}
	if _, err := r.Down(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the port is free", func() bool {
		again, err := ListenLoopback(port, 1)
		again.Close()
		return err == nil
	})
}

func TestBootScriptsRunNowAndBeforeTheUnitsOfEachBoot(t *testing.T) {
	t.Parallel()
	c := labConfig(t, 1, Unit{Name: "unit", Argv: []string{"sh", "-c", "echo unit >>/srv/nas/order"}})
	r := startLab(t, c)
	file := filepath.Join(r.NAS(), "order")
	order := func(want string) {
		t.Helper()
		testutil.Eventually(t, want, func() bool {
			text, _ := os.ReadFile(file)
			return strings.Join(strings.Fields(string(text)), " ") == want
		})
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}
	order("unit")
	if err := r.SetBootScript(t.Context(), SupervisorName, "echo lab >>"+file); err != nil {
		t.Fatal(err)
	}
	script := "sleep 4714 >/dev/null 2>&1 & echo node >>/srv/nas/order; echo broken; exit 3"
	err := r.SetBootScript(t.Context(), "n1", script)
	if err == nil || !strings.Contains(err.Error(), "broken") {
		t.Errorf("a script that fails: %v", err)
	}
	order("lab node")
	power(t, r, "n1", PowerCycle)
	order("node unit")
	testutil.Eventually(t, "its daemon is running", func() bool {
		return sh(t, r, "n1", "pgrep -c -x -f 'sleep 4714' || true") == "1"
	})
	if got := sh(t, r, "n1", "cat /var/log/sauh/lab-boot.log"); !strings.Contains(got, "exit status 3") {
		t.Errorf("the log of the script: %s", got)
	}
	if err := r.SetBootScript(t.Context(), "../n1", "true"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("a script for an unknown node: %v", err)
	}

	if err := sys.Cgroup(r.cgroup).Kill(); err != nil {
		t.Fatal(err)
	}
	again, err := Restart(t.Context(), Config{Name: c.Name, Nodes: 2, Units: c.Units})
	if err != nil {
		t.Fatal(err)
	}
	order("lab node unit")
	if st, err := again.Status(t.Context()); err != nil || st.Dir != c.Dir || len(st.Nodes) != 1 {
		t.Errorf("the restarted lab: %+v, %v", st, err)
	}
	_, _ = r.started.Wait()
	r.started = again.started
}

func TestUpWorksAfterHostReboot(t *testing.T) {
	t.Parallel()
	c := labConfig(t, 1)
	r := startLab(t, c)
	sh(t, r, "n1", "echo kept >/var/lib/sauh/state")
	if _, err := removeCgroup(t.Context(), r.cgroup); err != nil {
		t.Fatal(err)
	}
	if got := sh(t, startLab(t, c), "n1", "cat /var/lib/sauh/state"); got != "kept" {
		t.Errorf("the node's state is %q", got)
	}
}

func TestANodeSeesNewFilesOfTheHostAfterARefresh(t *testing.T) {
	t.Parallel()
	r := newLab(t, 1)
	dir, err := os.MkdirTemp("/var/tmp", "sauh-lab") // nodes have a /tmp of their own
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	file := filepath.Join(dir, "program")
	sh(t, r, "n1", "test ! -e "+file)
	if err := os.WriteFile(file, []byte("installed"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := r.RefreshRoot(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	if got := sh(t, r, "n1", "touch /root/writable && cat "+file); got != "installed" {
		t.Errorf("the node reads %q", got)
	}
}

package agent_test

import (
	"bufio"
	"bytes"
	"context"
	"image/png"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// connectionFile requests the .vv file of guest 100 as root, and points it at the test's address of the API.
func connectionFile(t *testing.T, n *agenttest.Node, address string) string {
	t.Helper()
	const path = "/api2/spiceconfig/nodes/n1/qemu/100/spiceproxy"
	w := httptest.NewRecorder()
	n.Member.Handler.ServeHTTP(w,
		httptest.NewRequestWithContext(rest.WithLocal(t.Context()), http.MethodPost, path, nil))
	before, after, ok := strings.Cut(w.Body.String(), "\nproxy=http://10.0.0.1:8006\n")
	if !ok {
		t.Fatalf("status %d: %s", w.Code, w.Body)
	}
	return before + "\nproxy=http://" + address + "\n" + after
}

// background starts cmd, and returns a function that stops it. The end of the test stops it too.
func background(t *testing.T, cmd *exec.Cmd) (stop func()) {
	t.Helper()
	testutil.Must(t, cmd.Start())
	stop = func() {
		_ = cmd.Process.Signal(os.Interrupt) // it may have exited
		// Xvfb can miss a signal that arrives just before it sleeps.
		defer time.AfterFunc(5*time.Second, func() { _ = cmd.Process.Kill() }).Stop()
		_ = cmd.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// desktop is an X server whose screen is a file.
type desktop struct{ dir, display string }

func newDesktop(t *testing.T) desktop {
	t.Helper()
	dir := t.TempDir()
	server := exec.CommandContext(context.WithoutCancel(t.Context()), "Xvfb",
		"-displayfd", "1", "-nolisten", "tcp", "-noreset", "-screen", "0", "1280x1024x24", "-fbdir", dir)
	ready := testutil.Value(server.StdoutPipe())(t)
	background(t, server)
	number := testutil.Value(bufio.NewReader(ready).ReadString('\n'))(t)
	return desktop{dir, ":" + strings.TrimSpace(number)}
}

// open runs remote-viewer on a connection file. It returns the path of the viewer's debug log.
func (d desktop) open(t *testing.T, file string) (log string, stop func()) {
	t.Helper()
	output := testutil.Value(os.CreateTemp(d.dir, "log"))(t)
	defer output.Close()
	testutil.Must(t, os.WriteFile(output.Name()+".vv", []byte(file), 0o600))
	viewer := exec.CommandContext(t.Context(), "remote-viewer", "--debug", output.Name()+".vv")
	viewer.Env = []string{
		"DISPLAY=" + d.display, "HOME=" + d.dir, "NO_AT_BRIDGE=1", "DBUS_SESSION_BUS_ADDRESS=disabled:",
	}
	viewer.Env = append(viewer.Env, "G_MESSAGES_DEBUG=all") // since GLib 2.80, --debug is not enough
	viewer.Stdout, viewer.Stderr = output, output
	return output.Name(), background(t, viewer)
}

// shows reports whether the screen has a row of pixels from the first line of text on the guest's display.
func (d desktop) shows(t *testing.T, vm *qemuvm.VM) bool {
	t.Helper()
	picture := testutil.Value(png.Decode(bytes.NewReader(testutil.Value(vm.Screenshot(t.Context()))(t))))(t)
	var row, screen []byte // the green components
	for x := range picture.Bounds().Dx() {
		_, green, _, _ := picture.At(x, 7).RGBA()
		row = append(row, byte(green>>8))
	}
	dump := testutil.Value(os.ReadFile(filepath.Join(d.dir, "Xvfb_screen0")))(t)
	for pixels := dump[len(dump)-1280*1024*4:]; len(pixels) > 0; pixels = pixels[4:] {
		screen = append(screen, pixels[1])
	}
	return len(bytes.Trim(row, "\x00")) > 0 && bytes.Contains(screen, row)
}

func (d desktop) mustBeRefused(t *testing.T, why, file string) {
	t.Helper()
	log, stop := d.open(t, file)
	defer stop()
	testutil.Eventually(t, "the viewer is refused with "+why, func() bool {
		output := string(testutil.Value(os.ReadFile(log))(t))
		if strings.Contains(output, "main channel: opened") {
			t.Fatalf("%s opens the display:\n%s", why, output)
		}
		return strings.Contains(output, "main channel: auth failure")
	})
}

func TestRemoteViewerShowsASPICEDisplayThroughTheAPIPort(t *testing.T) {
	for program, pkg := range map[string]string{"remote-viewer": "virt-viewer", "Xvfb": "xvfb"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: install %s", program, pkg)
		}
	}
	testutil.NeedQEMU(t)
	if exec.CommandContext(t.Context(), qemu.Binary, "-spice", "port=0", "-version").Run() != nil {
		t.Skip("needs QEMU's SPICE module: install qemu-system-modules-spice")
	}
	for _, vga := range []string{"qxl", "virtio"} {
		t.Run(vga, func(t *testing.T) {
			n := agenttest.NewNode(t)
			address, _ := serveTLS(n)
			vm := n.BootVM("memory: 32\nkvm: 0\nvga: " + vga + "\n")
			screen := newDesktop(t)
			_, stop := screen.open(t, connectionFile(t, n, address))
			testutil.Eventually(t, "the viewer shows the firmware's text", func() bool { return screen.shows(t, vm) })
			stop()

			replaced := connectionFile(t, n, address)
			latest := connectionFile(t, n, address)
			screen.mustBeRefused(t, "a replaced password", replaced)
			password := regexp.MustCompile(`(?m)^password=(.+)$`).FindStringSubmatch(latest)[1]
			testutil.Must(t, vm.SetSPICEPassword(t.Context(), password, 0))
			screen.mustBeRefused(t, "an expired password", latest)
		})
	}
}

func TestTheAPIPortTakesOnlySPICETicketsWithoutTLS(t *testing.T) {
	address, _ := serveTLS(agenttest.NewNode(t))
	const login = "GET /api2/json/access/domains HTTP/1.1\r\nHost: n1\r\n\r\n"
	for request, want := range map[string]string{
		"CONNECT " + address + " HTTP/1.1\r\nHost: n1\r\n\r\n" +
			login: "HTTP/1.0 401 invalid or expired SPICE ticket\r\n",
		"CONNECT /api2/json/access/domains HTTP/1.0\r\n\r\n": "HTTP/1.0 401 invalid or expired SPICE " +
			"ticket\r\n",
		"COPY / HTTP/1.1\r\nHost: n1\r\n\r\n" + login:              "HTTP/1.1 400 Bad Request\r\n",
		"COPY / HTTP/1.1\r\nHost: n1\r\nContent-Length: 9\r\n\r\n": "HTTP/1.1 400 Bad Request\r\n",
		login: "HTTP/1.0 400 Bad Request\r\n",
	} {
		conn := testutil.Value(new(net.Dialer).DialContext(t.Context(), "tcp", address))(t)
		testutil.Value(io.WriteString(conn, request))(t)
		got := string(testutil.Value(io.ReadAll(conn))(t))
		if !strings.HasPrefix(got, want) || strings.Contains(got, "200 OK") {
			t.Errorf("%q is answered with %q, want %q", request, got, want)
		}
		_ = conn.Close()
	}
}

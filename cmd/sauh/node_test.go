package main

import (
	"bytes"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// inNamespaces runs the test again in new namespaces, and reports whether this is that run. No process outlives it.
func inNamespaces(t *testing.T) bool {
	const mark = "SAUH_TEST_ISOLATED"
	if os.Getenv(mark) != "" {
		return true
	}
	t.Parallel()
	pattern := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run="+pattern, "-test.timeout=9m", "-test.v")
	cmd.Env = append(os.Environ(), mark+"=1", "TZ=UTC") // the names of archives have the node's local time
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL,
	}
	if !testutil.Privileged() {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	if err := cmd.Start(); err != nil {
		t.Skipf("needs root or user namespaces: %v", err)
	}
	testutil.Must(t, cmd.Wait())
	return false
}

// unpack gives the namespaces of [inNamespaces] the files and addresses of a fixture's node.
func unpack(t *testing.T, fixture string) {
	archive := testutil.Value(os.ReadFile(fixture))(t) // before a mount can hide it
	testutil.Must(t, sys.PrivateMounts())
	testutil.Must(t, syscall.Mount("proc", "/proc", "proc", 0, ""))
	// The last two hide this machine's cgroups and KSM settings, which the agent changes.
	for _, dir := range []string{"/var/lib", "/srv", "/run", "/sys/fs/cgroup", "/sys/kernel/mm"} {
		testutil.Must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"))
	}
	// This skips the agent's KVM probe, which can take many seconds.
	if err := syscall.Mount("/dev/null", "/dev/kvm", "", syscall.MS_BIND, ""); !errors.Is(err, os.ErrNotExist) {
		testutil.Must(t, err)
	}
	tar := exec.CommandContext(t.Context(), "tar", "-xzC/", "--no-same-owner")
	tar.Stdin, tar.Stderr = bytes.NewReader(archive), t.Output()
	testutil.Must(t, tar.Run())

	testutil.Must(t, netlink.LinkSetUp(testutil.Value(netlink.LinkByName("lo"))(t)))
	bridge := &netlink.Bridge{Name: "vmbr0"}
	testutil.Must(t, netlink.LinkAdd(bridge))
	testutil.Must(t, netlink.LinkSetUp(bridge))
	for _, address := range []string{"192.0.2.1/24", "198.51.100.1/24"} {
		testutil.Must(t, netlink.AddrAdd(bridge, testutil.Value(netlink.ParseAddr(address))(t)))
	}
}

// startAgent runs the agent (Sauh's per-node daemon) of the unpacked node until the test ends, and returns a client
// once it is listening.
func startAgent(t *testing.T) *client.Client {
	var log bytes.Buffer
	agent := exec.CommandContext(t.Context(), "/proc/self/exe", "agent", "--config", "/srv/agent.json")
	agent.Stderr, agent.WaitDelay = &log, time.Second
	testutil.Must(t, agent.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = agent.Wait() // the end of the test kills it
	}()
	t.Cleanup(func() {
		<-exited
		if t.Failed() {
			t.Logf("the agent's log:\n%s", &log)
		}
	})
	c := client.New(client.Options{})
	testutil.Eventually(t, "the agent responds", func() bool {
		select {
		case <-exited:
			t.Fatal("the agent has exited")
		default:
		}
		_, err := c.Version(t.Context())
		return err == nil
	})
	return c
}

// awaitQuorum fails at once if the agent exits.
func awaitQuorum(t *testing.T, c *client.Client) {
	testutil.Eventually(t, "the cluster has quorum", func() bool {
		status, err := c.Call(t.Context(), http.MethodGet, "/cluster/status", nil)
		if _, exited := errors.AsType[*client.UnreachableError](err); exited {
			t.Fatal(err)
		}
		return bytes.Contains(status, []byte(`"quorate":1`))
	})
}

// sauh runs a command that must succeed, and returns its standard output.
func sauh(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "/proc/self/exe", args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		t.Fatalf("sauh %s: %s", strings.Join(args, " "), exit.Stderr)
	}
	testutil.Must(t, err)
	return string(out)
}

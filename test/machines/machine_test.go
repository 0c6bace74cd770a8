//go:build lab && machines

package machines

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qmp"
)

// hangTimeout ends a wait for something that must happen. Installing Ceph under emulation takes many minutes.
const hangTimeout = 30 * time.Minute

// machine is an emulated server.
type machine struct {
	t       *testing.T
	site    *site
	name    string
	number  int
	options []string // of QEMU, besides those that every machine has
	// nicModel is QEMU's device for the NICs; "" is virtio.
	nicModel string
	agent    *qga.Client

	process *exec.Cmd
	exited  chan struct{}
	monitor *qmp.Conn

	mu     sync.Mutex
	events []qmp.Event
}

func (m *machine) file(suffix string) string { return filepath.Join(m.site.dir, m.name+suffix) }

// boot switches the machine on. It does not wait for the operating system; run does.
func (m *machine) boot() {
	m.t.Helper()
	testutil.Must(m.t, os.RemoveAll(m.file(".qmp")))
	m.process = exec.Command("qemu-system-x86_64", append([]string{
		"-name", m.name, "-nodefaults", "-no-user-config", "-display", "none", "-machine", "pc",
		"-accel", "tcg,tb-size=1024", "-cpu", "EPYC,+svm,+npt",
		"-chardev", "socket,id=console,server=on,wait=off,logappend=on,path=" + m.file(".serial") +
			",logfile=" + m.site.log(m.name+"-console"), "-serial", "chardev:console",
		"-qmp", "unix:" + m.file(".qmp") + ",server=on,wait=off",
		"-chardev", "socket,id=agent,server=on,wait=off,path=" + m.file(".qga"),
		"-device", "virtio-serial,addr=10", "-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
		"-fsdev", "local,id=share,security_model=none,readonly=on,path=" + m.site.share(),
		"-device", "virtio-9p-pci,addr=11,fsdev=share,mount_tag=share",
		"-device", "virtio-rng-pci,addr=12", "-device", "i6300esb,addr=13",
	}, m.options...)...)
	output := testutil.Value(os.Create(m.site.log(m.name + "-qemu")))(m.t)
	defer output.Close()
	m.process.Stderr = output
	testutil.Must(m.t, m.process.Start())
	process, exited := m.process, make(chan struct{})
	m.exited, m.agent = exited, qga.Open(m.file(".qga"))
	go func() {
		_ = process.Wait() // a killed machine is part of several scenarios
		close(exited)
	}()
	testutil.Eventually(m.t, "the monitor of "+m.name+" accepts a connection", func() bool {
		if m.off() {
			m.t.Fatalf("%s did not start: %s", m.name, read(m.t, output.Name()))
		}
		var err error
		m.monitor, err = qmp.Dial(m.t.Context(), m.file(".qmp"))
		return err == nil
	})
	events := m.monitor.Subscribe(context.Background())
	go func() {
		for e := range events {
			m.mu.Lock()
			m.events = append(m.events, e)
			m.mu.Unlock()
		}
	}()
}

func (m *machine) off() bool {
	select {
	case <-m.exited:
		return true
	default:
		return m.exited == nil
	}
}

// kill cuts the power: the machine's page cache is lost.
func (m *machine) kill() {
	if !m.off() {
		_ = m.process.Process.Kill() // it may have just exited
		<-m.exited
	}
	if m.monitor != nil {
		_ = m.monitor.Close()
	}
}

func (m *machine) powerOff() {
	m.t.Helper()
	m.run("systemd-run --on-active=1 --timer-property=AccuracySec=1s systemctl poweroff")
	until(m.t, m.name+" to power off", func() error { return errorUnless(m.off(), "it is running") })
	m.kill()
}

func (m *machine) reboot() {
	m.t.Helper()
	before := len(m.eventTimes("RESET"))
	m.run("systemd-run --on-active=1 --timer-property=AccuracySec=1s systemctl reboot")
	until(m.t, m.name+" to reboot", func() error {
		return errorUnless(len(m.eventTimes("RESET")) > before, "it has not reset")
	})
}

// eventTimes returns when QEMU reported this event.
func (m *machine) eventTimes(name string) (times []time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.events {
		if e.Name == name {
			times = append(times, e.Time)
		}
	}
	return times
}

func (m *machine) control(command string, args any) {
	m.t.Helper()
	testutil.Must(m.t, m.monitor.Execute(m.t.Context(), command, args, nil))
}

// try runs a shell script as root and returns its standard output. It waits for a machine that is still booting.
func (m *machine) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	if err := m.awaitAgent(); err != nil {
		return "", err
	}
	pid, err := m.agent.Exec(ctx, qga.Program{
		Path: "/bin/sh", Args: []string{"-ec", script}, Capture: true,
		Env: []string{
			"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "DEBIAN_FRONTEND=noninteractive",
		},
	})
	for pause := 100 * time.Millisecond; err == nil; pause = min(pause*3/2, 2*time.Second) {
		time.Sleep(pause) // each request costs the machine CPU time
		var st qga.ExecStatus
		if st, err = m.agent.ExecStatus(ctx, pid); err == nil && st.Exited {
			out := strings.TrimSpace(string(st.Out))
			return out, errorUnless(st.ExitCode == 0 && st.Signal == 0, "exit status %d\n%s\n%s",
				st.ExitCode, out, st.Err)
		}
	}
	return "", err
}

func (m *machine) awaitAgent() error {
	var off error
	err := testutil.Poll(time.Second, hangTimeout, func() error {
		if off = errorUnless(!m.off(), "%s is off", m.name); off != nil {
			return nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		return m.agent.Ping(ctx)
	})
	if off != nil {
		return off
	}
	return err
}

// awaitBoot waits for the rest of the boot: the guest agent starts even before the NICs have their names.
// ifupdown2 can still hold its lock when multi-user.target is reached.
func (m *machine) awaitBoot() {
	m.t.Helper()
	m.until(m.name+" to boot", "systemctl is-system-running | grep -x -e running -e degraded; udevadm settle")
}

// run is try for a script that must succeed.
func (m *machine) run(script string) string {
	m.t.Helper()
	first, _, _ := strings.Cut(strings.TrimSpace(script), "\n")
	step(m.t, "%s# %s", m.name, first)
	out, err := m.try(script)
	if err != nil {
		m.t.Fatalf("%s# %s: %v", m.name, script, err)
	}
	return out
}

// until repeats a script until it succeeds.
func (m *machine) until(what, script string) (out string) {
	m.t.Helper()
	until(m.t, what, func() (err error) {
		if out, err = m.try(script); m.off() {
			m.t.Fatalf("%s is off (%v): %s", m.name, m.process.ProcessState, read(m.t, m.site.log(m.name+"-qemu")))
		}
		return err
	})
	return out
}

// decode runs a script that prints JSON.
func (m *machine) decode(script string, v any) error {
	out, err := m.try(script)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), v)
}

// forEach runs f for all machines at once.
func forEach(machines []*machine, f func(*machine)) {
	var wg sync.WaitGroup
	for _, m := range machines {
		wg.Go(func() { f(m) })
	}
	wg.Wait()
	if slices.ContainsFunc(machines, func(m *machine) bool { return m.t.Failed() }) {
		machines[0].t.FailNow()
	}
}

// until waits for check to return nil, and reports its error each minute.
func until(t *testing.T, what string, check func() error) {
	t.Helper()
	step(t, "waiting for %s", what)
	reported := time.Now()
	err := testutil.Poll(3*time.Second, hangTimeout, func() error {
		err := check()
		if err != nil && time.Since(reported) > time.Minute {
			step(t, "still waiting for %s: %.300v", what, err)
			reported = time.Now()
		}
		return err
	})
	if err != nil {
		t.Fatalf("waiting for %s: %v", what, err)
	}
}

// errorUnless returns an error with this message unless ok.
func errorUnless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

func step(t *testing.T, format string, args ...any) {
	t.Helper()
	t.Log(time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

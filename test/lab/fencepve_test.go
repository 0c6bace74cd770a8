//go:build lab && clients

package labtest

import (
	"errors"
	"os/exec"
	"strings"
	"testing"
)

// TestThirdPartyClientsFencePVE powers a guest off and on with Debian's fence_pve, as Pacemaker does. The agent does
// not wait for tasks: it polls the guest's status and sends its next request at once.
func TestThirdPartyClientsFencePVE(t *testing.T) {
	const agent = "/usr/sbin/fence_pve"
	requireClient(t, agent)
	r := fresh(t, "fencepve", 1)
	r.Must("n1", "cluster create fencepve --node-name pve")
	r.onNode("chpasswd <<<root:" + suitePassword)
	r.Must("n1", "vm create 100 --name member --memory 64")
	fence := func(options string, wantCode int, want string) {
		t.Helper()
		line := append([]string{
			"env", "no_proxy=127.0.0.1", agent, "--ip=127.0.0.1", "--ssl-insecure", "--username=root@pam",
			"--password=" + suitePassword, "--plug=100", "--shell-timeout=60", "--power-timeout=120",
		}, strings.Fields(options)...)
		out, err := r.Exec(r.ctx(waitTimeout), "n1", line...).CombinedOutput()
		code := 0
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			code = exit.ExitCode()
		} else if err != nil {
			t.Fatal(err)
		}
		if code != wantCode || !strings.Contains(string(out), want) {
			t.Fatalf("fence_pve %s: exit code %d, want %d and %q\n%s", options, code, wantCode, want, out)
		}
	}
	pid := func() int {
		t.Helper()
		status, err := r.API("n1").GuestStatus(r.ctx(waitTimeout), "pve", 100)
		if err != nil {
			t.Fatal(err)
		}
		return status.PID
	}

	fence("--pve-node=pve --action=monitor", 0, "")
	fence("--pve-node=pve --action=status", 2, "Status: OFF")
	fence("--pve-node=pve --action=on", 0, "Success: Powered ON")
	fence("--pve-node-auto --action=status", 0, "Status: ON")
	before := pid()
	fence("--pve-node-auto --action=reboot", 0, "Success: Rebooted")
	if after := pid(); before == 0 || after == 0 || after == before {
		t.Errorf("the guest's process was %d before the reboot, and is %d after it", before, after)
	}
	fence("--pve-node=pve --action=reboot --method=cycle", 0, "Success: Rebooted")
	fence("--pve-node=pve --action=off", 0, "Success: Powered OFF")
	if left := pid(); left != 0 {
		t.Errorf("process %d of the fenced guest still runs", left)
	}
}

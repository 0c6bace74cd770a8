//go:build lab && os

package labtest

import (
	"regexp"
	"strings"
	"testing"
)

// The lab's host builds each image when `sauh launch` requests it, unless an earlier test has built it.
func TestDebianFromTheLabsHostTakesItsNetworkSettingsFromDHCP(t *testing.T) {
	skipWithoutDebian(t)
	u := newUpLab(t, "images")
	u.up("--no-container")
	u.timeout = bootTimeout
	login := regexp.MustCompile(`guest (\d+) on node .*\nlog in with: (ssh -p \d+ \w+@127\.0\.0\.1)\n`)
	for _, release := range []string{"12", "13"} {
		for kind, flag := range map[string]string{"ct": "--container", "vm": "--memory 768"} {
			name := kind + release
			printed := u.script("sudo bin/sauh lab exec n1 -- sauh launch debian:" + release + " " + name + " " + flag)
			m := login.FindStringSubmatch(printed)
			if m == nil {
				t.Fatalf("the launch of %s prints:\n%s", name, printed)
			}
			got := u.script(m[2] + ` '. /etc/os-release; echo "release $VERSION_ID, MTU $(cat /sys/class/net/eth0/mtu)"
				grep ^search /etc/resolv.conf; getent hosts ` + name + `.private.internal'`)
			for _, want := range []string{"release " + release + ", MTU 1450", "search private.internal"} {
				if !strings.Contains(got, want) {
					t.Errorf("%s lacks %q:\n%s", name, want, got)
				}
			}
			if kind == "ct" {
				got := u.script(m[2] + " 'systemctl is-system-running --wait || systemctl --failed'")
				if !strings.Contains(got, "running\n") {
					t.Errorf("%s has not booted cleanly:\n%s", name, got)
				}
			}
			u.lab("exec n1 -- sauh " + kind + " stop " + m[1])
		}
	}
}

package lxc

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestAnApplicationGetsItsSupplementaryGroups(t *testing.T) {
	for name, ids := range map[string]IDMap{"unprivileged": DefaultIDMap(), "privileged": nil} {
		t.Run(name, func(t *testing.T) {
			s := newSpec(t)
			s.IDMap, s.Entrypoint = ids, []string{"sh", "-c", "echo reopened >/dev/stdout && exec busybox sleep 1000"}
			s.Env = []string{"PATH=/bin"}
			s.Raw = []pveconf.Prop{
				{Key: "lxc.init.uid", Value: "33"},
				{Key: "lxc.init.gid", Value: "34"},
				{Key: "lxc.init.groups", Value: "44,101"},
			}
			if ids != nil && isDynamic("/proc/self/exe") { // as with the race detector
				if _, err := tryStart(t, s); err == nil || !strings.Contains(err.Error(), "CGO_ENABLED=0") {
					t.Errorf("a dynamically linked program starts the container with the error %v", err)
				}
				return
			}
			awaitOutput(t, start(t, s), "! grep -q echo /proc/1/cmdline && "+
				"echo $(grep -E '^(Uid|Gid|Groups|CapEff)' /proc/1/status)",
				"Uid: 33 33 33 33 Gid: 34 34 34 34 Groups: 44 101 CapEff: 0000000000000000")
		})
	}
}

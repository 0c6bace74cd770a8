package restore

import (
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestBootTestContainerIsIsolatedFromTheHost(t *testing.T) {
	const saved = "rootfs: nas:1\nhostname: a\nmp0: /etc,mp=/host\nnet0: name=eth0,bridge=vmbr0\ndev0: /dev/null\n" +
		"hookscript: local:snippets/a\nfeatures: fuse=1\nlxc.hook.pre-start: /bin/true\n"
	for more, extra := range map[string]map[string]string{
		"": {"features": "nesting=1"},
		"unprivileged: 1\nlxc.idmap: u 0 0 65536\nlxc.idmap: g 0 100000 65536\n": nil,
		"unprivileged: 1\nlxc.idmap: u 0 200000 65536\n":                         {"lxc.idmap": "u 0 200000 65536"},
	} {
		conf := testutil.Value(pveconf.ParseKind(model.CT, []byte(saved+more)))(t)
		j := &job{conf: conf, volumes: []volume{{key: "rootfs"}}}
		testutil.Must(t, containers{}.isolate(j))
		want, got := map[string]string{"rootfs": "nas:1", "hostname": "a", "unprivileged": "1"}, j.conf.Values()
		maps.Copy(want, extra)
		for _, p := range j.conf.Container().Raw {
			got[p.Key] = p.Value
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("with %q (-want +got):\n%s", more, diff)
		}
	}
}

func TestAContainerWithADeviceIsNotAdvisedToUseASharedStorageForHA(t *testing.T) {
	j := &job{}
	j.HAManaged = true
	err := j.checkHA(testutil.Value(pveconf.ParseKind(model.CT, []byte("dev0: /dev/sdb\n")))(t), false)
	testutil.WantError(t, err, model.ErrInvalid, "ha-managed: dev0 is the node's device /dev/sdb, "+
		"so no other node could start the guest; restore it without HA, and enable HA after you remove that setting")
}

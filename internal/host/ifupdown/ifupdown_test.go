package ifupdown_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/ifupdown"
	"sauh.dev/sauh/internal/testutil"
)

// system has a shell script in the place of ifup. The script runs in etc/network, and $2 is its input file.
func system(t *testing.T, script string) (ifupdown.System, *netconf.Config) {
	s := ifupdown.System{Root: t.TempDir()}
	for name, text := range map[string]string{
		"usr/sbin/ifup": "#!/bin/sh\n" + script, "usr/sbin/ifreload": "",
		"etc/network/interfaces":       "source interfaces.d/*\n",
		"etc/network/interfaces.d/lan": "auto vmbr0\niface vmbr0\n bridge-ports none\n",
	} {
		file := filepath.Join(s.Root, name)
		testutil.Must(t, os.MkdirAll(filepath.Dir(file), 0o755))
		testutil.Must(t, os.WriteFile(file, []byte(text), 0o755))
	}
	c, err := s.Read()
	testutil.Must(t, err)
	return s, c
}

func TestCheckIgnoresSpuriousAndPreexistingWarnings(t *testing.T) {
	const mtu = `echo "warning: vmbr0: bridge inherits mtu from its ports. There is no need to assign mtu on a bridge";`
	const mako = `echo "warning: unable to set template lookup path: are you sure 'python-mako'is installed?";`
	for script, want := range map[string]string{
		mtu + mako + "exit 1": "",
		`grep -q new "$2" && echo 'warning: b: bridge-ports: invalid value "none"'; exit 1`: "",
		`echo "warning: old"; exit 1`:                                          "",
		`echo "warning: old"; grep -q new "$2" && echo "warning: new"; exit 1`: "exit status 1: warning: new",
		`echo "error: Only one object with attribute x"; exit 1`:               "/etc/network/ifupdown2/ifupdown2.conf",
		mako + "exit 1": "exit status 1",
		mtu + `echo "error: $2: line3: x" >&2; exit 1`: "exit status 1: error: interfaces: line3: x",
	} {
		s, c := system(t, script)
		c = testutil.Value(s.Parse(c.String() + "\niface new\n"))(t)
		if err := s.Check(t.Context(), c); (err == nil) != (want == "") ||
			err != nil && !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", script, err, want)
		}
	}
}

func TestAReloadKeepsTapsOnASourcedBridgeAndCanBeKilled(t *testing.T) {
	s, c := system(t, `cp "$2" input; sleep 3600`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := s.Reload(ctx, c, c, netconf.Host{})
		done <- err
	}()
	testutil.Eventually(t, "ifup has read the bridge", func() bool {
		input, _ := os.ReadFile(filepath.Join(s.Root, "etc/network/input"))
		return strings.Contains(string(input), "bridge-ports none\n bridge-ports-condone-regex ^(tap|veth)")
	})
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

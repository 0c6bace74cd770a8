package netconf_test

import (
	"os"
	"reflect"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/testutil"
)

// Any file is printed byte for byte, and an accepted edit gives a file that has the edit, and keeps the
// addresses and the autostart of the other interfaces.
func FuzzInterfaces(f *testing.F) {
	f.Add(string(testutil.Value(os.ReadFile("testdata/interfaces"))(f)), "vmbr0")
	f.Add("auto a\r\niface a inet static\r\n\taddress 192.0.2.1 \\\r\n\tnetmask 255.0.0.0\r\n#text", "a")
	f.Add("iface vmbr0\n bridge-ports eth0.5 bond0\niface bond0\n bond-slaves eth1\n bond-mode 4\n", "bond0")
	host := netconf.Host{Links: map[string]string{"eth0": netconf.Eth, "eth1": netconf.Eth}}
	f.Fuzz(func(t *testing.T, text, name string) {
		c := testutil.Value(netconf.Parse(text, nil))(t)
		if c.String() != text {
			t.Fatalf("%q is printed as %q", text, c)
		}
		_, _ = c.Notes(host), c.ForReload(host)
		reread := func(edited *netconf.Config, name string) *netconf.Config {
			again := testutil.Value(netconf.Parse(edited.String(), nil))(t)
			if !reflect.DeepEqual(again.Interfaces(), edited.Interfaces()) {
				t.Fatalf("%q became %q, which is read as\n%+v, want\n%+v",
					text, edited, again.Interfaces(), edited.Interfaces())
			}
			for _, old := range c.Interfaces() {
				i, kept := again.Interface(old.Name)
				if old.Name != name &&
					(!kept || !slices.Equal(i.Addresses, old.Addresses) || i.Autostart != old.Autostart) {
					t.Errorf("%q became %q, where %+v is %+v", text, edited, old, i)
				}
			}
			return again
		}
		if edited, err := c.Create(host, "vmbr77", netconf.Bridge, netconf.Params{"autostart": "1"}); err == nil {
			if i, _ := reread(edited, "vmbr77").Interface("vmbr77"); i.Kind != netconf.Bridge || !i.Autostart {
				t.Errorf("%q became %q, with the new bridge %+v", text, edited, i)
			}
		}
		if edited, err := c.Update(host, name, "", netconf.Params{"mtu": "1400"}); err == nil {
			if i, _ := reread(edited, name).Interface(name); i.MTU != 1400 {
				t.Errorf("%q became %q, where %s has the MTU %d", text, edited, name, i.MTU)
			}
		}
		if edited, err := c.Remove(host, name); err == nil {
			if _, kept := reread(edited, name).Interface(name); kept {
				t.Errorf("%q became %q, which still has %s", text, edited, name)
			}
		}
	})
}

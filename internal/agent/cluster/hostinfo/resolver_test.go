package hostinfo

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

func TestResolvConfIsParsedLikeLibc(t *testing.T) {
	servers, search := parseResolver("# nameserver 192.0.2.9\ndomain a.example\nsearch b.example c.example\n" +
		"nameserver 192.0.2.1\nnameserver 2001:db8::1\noptions edns0\n")
	if diff := cmp.Diff([]string{"192.0.2.1", "2001:db8::1"}, servers); diff != "" || search != "b.example c.example" {
		t.Errorf("search %q, servers %s", search, diff)
	}
}

func TestResolverChangeKeepsOtherLines(t *testing.T) {
	for name, c := range map[string]struct {
		old, search string
		servers     []string
		want        string
	}{
		"new servers": {
			"# ours\nnameserver 192.0.2.1\noptions edns0\nsearch old.example\nnameserver 192.0.2.2", "new.example",
			[]string{"192.0.2.3"},
			"# ours\nsearch new.example\nnameserver 192.0.2.3\noptions edns0\n",
		},
		"no servers": {"domain old.example\noptions rotate", "", nil, "options rotate\n"},
		"a new file": {
			"", "a.example b.example", []string{"2001:db8::1"}, "search a.example b.example\nnameserver 2001:db8::1\n",
		},
	} {
		file := filepath.Join(t.TempDir(), "resolv.conf")
		if c.old != "" {
			testutil.Must(t, os.WriteFile(file, []byte(c.old), 0o600))
		}
		testutil.Must(t, changeResolver(file, c.servers, c.search))
		got, err := os.ReadFile(file)
		testutil.Must(t, err)
		if diff := cmp.Diff(c.want, string(got)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
		if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o644 {
			t.Errorf("%s: not world-readable: %v, %v", name, info.Mode(), err)
		}
	}
}

func TestManagedResolvConfIsNotChanged(t *testing.T) {
	for target, writer := range map[string]string{
		"../run/systemd/resolve/stub-resolv.conf": "systemd-resolved",
		"/etc/resolvconf/run/resolv.conf":         "resolvconf",
		"/srv/resolv.conf":                        "another program",
	} {
		file := filepath.Join(t.TempDir(), "resolv.conf")
		testutil.Must(t, os.Symlink(target, file))
		err := changeResolver(file, []string{"192.0.2.1"}, "")
		if err == nil ||
			!strings.Contains(err.Error(), "is a symbolic link to "+target+", which is managed by "+writer+";") {
			t.Errorf("%s: %v", target, err)
		}
		if to, err := os.Readlink(file); err != nil || to != target {
			t.Errorf("the link is %q now, %v", to, err)
		}
	}
}

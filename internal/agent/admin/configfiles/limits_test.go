package configfiles_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestOversizedFileIsRejectedButAStoredOneStillWorks(t *testing.T) {
	n := agenttest.NewNode(t)
	numbered := func(format string, count int) string {
		var b strings.Builder
		for i := range count {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}
	for _, c := range []struct{ path, text, want string }{
		{conf100, numbered("[s%d]\nsnaptime: 1\n", 20_000), "limit of 128 KiB"},
		{conf100, numbered("k%d: 1\n", 1001), "limit of 1000"},
		{"datacenter.cfg", numbered("k%d: 1\n", 1001), "limit of 1000"},
		{"storage.cfg", numbered("dir: s%d\n\tpath "+t.TempDir()+"/%[1]d\n", 501), "limit of 500"},
		{"firewall/cluster.fw", numbered("[group g%d]\n", 5001), "limit of 5000"},
	} {
		if err := write(n, c.path, c.text); !errors.Is(err, model.ErrInvalid) ||
			!strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %.200v", c.path, err)
		}
	}
	n.Put(model.ConfigPrefix+conf100, "cores: 1\n"+numbered("k%d: 1\n", 1001))
	testutil.Must(t, n.Set("", "", "cores", "2"))
}

func TestAPILimitsApplyToFilesAndOversizedFilesCanShrink(t *testing.T) {
	n := agenttest.NewNode(t)
	x := func(count int) string { return strings.Repeat("x", count) }
	tokens := func(count int, comment string) string {
		text := "user:a@pve:1:0::::::\n"
		for i := range count {
			text += fmt.Sprintf("token:a@pve!t%d:0:1:%s:\n", i, comment)
		}
		return text
	}
	// Each file exceeds a limit, and grows with the function's argument.
	for _, c := range []struct {
		path, want string
		file       func(n int) string
	}{
		{"notifications.cfg", "256 KiB", func(n int) string { return "matcher: a\n\tcomment " + x(256<<10+n) + "\n" }},
		{"priv/notifications.cfg", "256 KiB", func(n int) string {
			return "smtp: a\n\tpassword " + x(256<<10+n) + "\n"
		}},
		{"firewall/100.fw", "limit of 128;", func(n int) string { return "#" + x((128+n)<<10) + "\n" }},
		{"datacenter.cfg", "limit of 65536;", func(n int) string { return "#" + x(65536+n) + "\n" }},
		{"nodes/n1/config", "limit of 65536;", func(n int) string { return "#" + x(65536+n) + "\n" }},
		{conf100, "limit of 8192;", func(n int) string { return "#" + x(8192+n) + "\ncores: 1\n" }},
		{"user.cfg", "limit of 2048;", func(n int) string { return "group:g::" + x(2048+n) + ":\n" }},
		{"user.cfg", "limit of 100;", func(n int) string { return tokens(100+n, "") }},
		{"user.cfg", "limit of 8192;", func(n int) string { return tokens(8+n, x(1024)) }},
		{"priv/tfa.cfg", "limit of 10;", func(n int) string {
			return `{"a@pve":{"totp":[{}` + strings.Repeat(",{}", 9+n) + "]}}"
		}},
	} {
		refused := func(size int) {
			err := write(n, c.path, c.file(size))
			if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: got %.200v, want %q", c.path, err, c.want)
			}
		}
		refused(1)
		n.Put(model.ConfigPrefix+c.path, c.file(2))
		refused(3)
		if c.path == conf100 { // a guest's options are checked as for the API, which replaces a description as a whole
			continue
		}
		if err := write(n, c.path, c.file(1)); err != nil {
			t.Errorf("%s cannot shrink: %.200v", c.path, err)
		}
	}
	for _, c := range [][2]string{
		{"storage.cfg", "dir: " + x(129) + "\n\tpath " + t.TempDir() + "\n"},
		{"ha/rules.cfg", "node-affinity: " + x(129) + "\n"},
		{"user.cfg", "pool:" + x(129) + "::::\n"},
		{"user.cfg", "role:" + x(129) + ":VM.Audit:\n"},
		{"nodes/n1/qemu-server/101.conf", "tags: " + x(129) + "\n"},
		{"nodes/n1/lxc/101.conf", "lxc.cap.drop: a\ntags: " + strings.Repeat("a;", 257) + "\n"},
		{"nodes/n1/qemu-server/101.conf", "cores: 1\n[" + x(41) + "]\ncores: 1\n"},
		{"nodes/n1/qemu-server/101.conf", "cores: 1\n[one]\n#" + x(8193) + "\ncores: 1\n"},
	} {
		err := write(n, c[0], c[1])
		if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "over the limit") {
			t.Errorf("%s: %.20s: got %.200v", c[0], c[1], err)
		}
	}
}

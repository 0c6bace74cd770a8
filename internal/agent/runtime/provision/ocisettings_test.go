package provision

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheSettingsOfAnOCIImageAreAdopted(t *testing.T) {
	testutil.NeedRoot(t)
	dir := t.TempDir()
	testutil.Must(t, os.Mkdir(filepath.Join(dir, "etc"), 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "etc/passwd"), []byte("www:x:33:34::/:/bin/sh\n"), 0o644))
	groups := "www:x:34:\nvideo:x:44:ann,www\nother:x:45:www2\nssl:x:101:www\n"
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "etc/group"), []byte(groups), 0o644))
	root, err := os.Open(dir)
	testutil.Must(t, err)
	defer root.Close()
	adopt := func(image template.Info) (string, error) {
		conf, err := pveconf.ParseContainer([]byte("env: A=mine\nnet0: name=eth0\n"))
		testutil.Must(t, err)
		err = adoptImageSettings(conf, image, root)
		return string(conf.Bytes()), err
	}
	server := []string{"httpd", "-g", "daemon off;"}
	got, err := adopt(template.Info{
		Entrypoint: server, Env: []string{"A=1", "B=2"}, WorkDir: "/srv", User: "www", StopSignal: "quit",
	})
	const want = "env: B=2\x00A=mine\nnet0: name=eth0,host-managed=1\nentrypoint: httpd -g 'daemon off;'\n" +
		"lxc.signal.halt: SIGQUIT\nlxc.init.cwd: /srv\nlxc.init.uid: 33\nlxc.init.gid: 34\nlxc.init.groups: 44,101\n"
	if err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	for user, want := range map[string]string{
		"33": "gid: 34\nlxc.init.groups: 44,101\n", "www:video": "uid: 33\nlxc.init.gid: 44\n",
		"7": "uid: 7\nlxc.init.gid: 0\n",
	} {
		got, err := adopt(template.Info{Entrypoint: server, User: user})
		if err != nil || !strings.HasSuffix(got, want) {
			t.Errorf("user %s: got %q, %v; want %q at the end", user, got, err, want)
		}
	}
	const hook = "\nlxc.hook.pre-start: /bin/true"
	for _, image := range []template.Info{
		{},
		{Entrypoint: []string{"sh" + hook}},
		{Entrypoint: server, Env: []string{"C=" + hook}},
		{Entrypoint: server, WorkDir: "/a" + hook},
		{Entrypoint: server, StopSignal: "TERM" + hook},
		{Entrypoint: server, User: "0" + hook},
	} {
		if got, err := adopt(image); err == nil {
			t.Errorf("%+v was accepted as %q", image, got)
		}
	}
}

package nodesystem_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/setup"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/apttest"
)

// aptRoot makes the real APT and dpkg work only in root/, which has version 1 of a tool, three kernels and a library
// that nothing needs.
const aptRoot = `mkdir -p bin package/DEBIAN root/etc/apt/apt.conf.d root/etc/apt/preferences.d root/var/log/apt \
	root/var/lib/apt/lists/partial root/var/cache/apt/archives/partial root/var/lib/dpkg
printf '#!/bin/sh\nexec /usr/bin/dpkg --root=%s --log=/dev/null --force-not-root,bad-path,unsafe-io "$@"\n' \
	"$PWD/root" >bin/dpkg
chmod 755 bin/dpkg package/DEBIAN
echo "Dir \"$PWD/root\"; Dir::Bin::dpkg \"$PWD/bin/dpkg\"; APT::Sandbox::User \"$(id -un)\";
	Acquire::http::Proxy \"DIRECT\"; APT::VersionedKernelPackages { \"linux-.*\"; };" >apt.conf
pack() {
	printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: a\nDescription: a\n' $1 $2 >package/DEBIAN/control
	dpkg-deb --root-owner-group -Znone --build package $3
}
pack tool 2 new.deb
pack tool 1 old-tool.deb
pack library 1 old-library.deb
for n in 1 2 3; do pack linux-image-1.$n.0-amd64 1.$n old-$n.deb; done
bin/dpkg --install old-*.deb
apt-mark auto library linux-image-1.1.0-amd64 linux-image-1.2.0-amd64 linux-image-1.3.0-amd64`

func TestAnUpgradeTakesOnlyASignedCurrentRepositoryAndCleansUp(t *testing.T) {
	publisher, dir := apttest.NewPublisher(t), t.TempDir()
	t.Setenv("APT_CONFIG", dir+"/apt.conf")
	t.Setenv("PATH", dir+"/bin:"+os.Getenv("PATH"))
	sh := func(script string) string { return publisher.Run("env", "--chdir", dir, "sh", "-ec", script) }
	sh(aptRoot)
	server := httptest.NewServer(http.FileServer(http.Dir(dir)))
	defer server.Close()
	publisher.Publish(dir+"/good", dir+"/old-tool.deb")
	publisher.Publish(dir+"/good", dir+"/new.deb")
	apttest.NewPublisher(t).Publish(dir+"/foreign", dir+"/new.deb")
	s := nodesystem.New(nodesystem.Deps{Paths: agenttest.NewAgentAt(t).Opts.Paths, Root: t.TempDir()})
	upgrade := func(repository string, install bool) (string, error) {
		node := setup.Machine{Root: dir + "/root", Now: time.Now}
		testutil.Must(t, node.WriteSource(t.Context(), server.URL+"/"+repository, dir+"/good/sauh.asc"))
		sh(`sed -i "s,By: /etc,By: $PWD/root/etc," root/etc/apt/sources.list.d/sauh.sources`)
		var log strings.Builder
		err := s.Upgrade(t.Context(), fmt.Sprint(repository, install), install, func(format string, args ...any) {
			fmt.Fprintf(&log, format+"\n", args...)
		})
		return log.String(), err
	}

	for _, c := range []struct{ name, change, want string }{
		{"foreign", "", "is not signed"},
		{"release", "sed -i s/^Label:.*/Label:/ InRelease", "is not signed"},
		{"unsigned", "gpg --decrypt InRelease >Release; rm InRelease", "is not signed"},
		{"index", "sed -i 's/^Version: 2/Version: 3/' Packages", "Hash Sum mismatch"},
		{"tool", "sed -i 's/^Maintainer: a/Maintainer: b/' tool_2_all.deb", "Hash Sum mismatch"},
		{"expired", `gpg --decrypt InRelease | sed -E '/^(Date|Valid-Until)/s/ 20[0-9]{2} / 2020 /' | gpg --clearsign >x
			mv x InRelease`, "is expired"},
	} {
		if c.change != "" {
			sh("cp -R good " + c.name + "; cd " + c.name + "; " + c.change)
		}
		if log, err := upgrade(c.name, false); err == nil || !strings.Contains(log, c.want) {
			t.Errorf("%s: got %v, want %q in\n%s", c.name, err, c.want, log)
		}
	}

	for _, install := range []bool{false, true} {
		if log, err := upgrade("good", install); err != nil {
			t.Fatalf("%v\n%s", err, log)
		}
	}
	got := sh(`dpkg-query --root root --show; find root/var/cache -name '*.deb'; apt-cache madison tool | wc -l`)
	want := "library 1 linux-image-1.2.0-amd64 1.2 linux-image-1.3.0-amd64 1.3 tool 2 2"
	if got = strings.Join(strings.Fields(got), " "); got != want {
		t.Errorf("the packages, the downloads and the number of published versions are %q, want %q", got, want)
	}
}

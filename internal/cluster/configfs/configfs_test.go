package configfs

import (
	"encoding/json"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheConfigurationIsReadAsFiles(t *testing.T) {
	p := newFixture(t)
	p.set("config/storage.cfg", "dir: nas\n")
	p.set("config/nodes/n2/qemu-server/101.conf", "memory: 64\n")
	p.set("config/priv/fence/bmc", "secret\n")
	p.set("protected/101", "{}")
	if got := p.sh("cat storage.cfg nodes/n2/qemu-server/101.conf"); got != "dir: nas\nmemory: 64\n" {
		t.Errorf("contents = %q", got)
	}
	want := ".clusterlog .errors .members .version .vmlist firewall ha local lxc nodes priv qemu-server storage.cfg"
	if got := strings.Join(strings.Fields(p.sh("ls -A")), " "); got != want {
		t.Errorf("the root has %s", got)
	}
	want = ". ./101.conf"
	if got := strings.Join(strings.Fields(p.sh("cd nodes/n2/qemu-server && find | sort")), " "); got != want {
		t.Errorf("the directory of n2's guests has %s", got)
	}
	want = "600 /priv/fence/bmc\n700 /priv\n640 /storage.cfg\n755 /nodes\n"
	if got := p.sh(`stat -c '%a /%n' priv/fence/bmc priv storage.cfg nodes`); got != want {
		t.Errorf("the modes are\n%s", got)
	}
	if got := p.sh("readlink local qemu-server && ls qemu-server"); got != "nodes/n1\nnodes/n1/qemu-server\n" {
		t.Errorf("the links lead to %s", got)
	}
	p.set("config/storage.cfg", "dir: a longer name\n")
	if got := p.sh("wc -c <storage.cfg && cat storage.cfg"); got != "19\ndir: a longer name\n" {
		t.Errorf("after another node's change: %s", got)
	}
}

func TestWritesAreCommittedOnceOnClose(t *testing.T) {
	p := newFixture(t)
	p.sh("(printf one; printf two; sleep 0.1; printf three) | dd of=notes bs=1 2>/dev/null")
	p.want("notes", "onetwothree")
	if puts, _ := p.changes(); puts != 1 {
		t.Errorf("it took %d transactions", puts)
	}
	p.sh("echo four >>notes && echo five >>notes")
	p.want("notes", "onetwothreefour\nfive\n")
	p.sh("echo new >notes")
	p.want("notes", "new\n")
	p.sh("truncate -s 2 notes")
	p.want("notes", "ne")
	p.sh("touch empty && cat empty && : >notes")
	testutil.Eventually(p.t, "both are empty", func() bool { return p.get("empty") == "" && p.get("notes") == "" })
	p.sh("rm notes")
	p.want("notes", "none")
	p.refused("head -c 600000 /dev/zero >large", "File too large")
}

func TestABadFileIsRefusedAndTheOldOneStays(t *testing.T) {
	p := newFixture(t)
	p.set("config/a.cfg", "good\n")
	p.refused("cp /dev/stdin a.cfg <<E\nbad\nE", "Invalid argument")
	p.refused("printf bad >.a.tmp && mv .a.tmp a.cfg", "cannot move") // mv's message for EINVAL
	p.want("a.cfg", "good\n")
	// a newer cp tries twice
	if got := p.sh("cat a.cfg .errors"); !strings.HasPrefix(got, "good\n") ||
		strings.Count(got, "Z a.cfg: line 1: word: it is bad\n") < 2 {
		t.Errorf("the reasons are\n%s", got)
	}
	p.refused("rm .version", "Operation not permitted")
	p.refused("echo x >.members", "Operation not permitted")
}

func TestMountIsReadOnlyWithoutQuorum(t *testing.T) {
	p := newFixture(t)
	p.set("config/a.cfg", "good\n")
	p.mu.Lock()
	p.quorum = false
	p.mu.Unlock()
	for _, line := range []string{
		"cp /etc/hostname a.cfg", "touch new", "rm a.cfg", "echo x >.a.tmp; mv .a.tmp a.cfg",
	} {
		p.refused(line, "Read-only file system")
	}
	if got := p.sh("cat a.cfg"); got != "good\n" {
		t.Errorf("got %q", got)
	}
}

func TestConcurrentlyChangedFileIsNotPatched(t *testing.T) {
	p := newFixture(t)
	p.set("config/a.cfg", "one\n")
	cmd := exec.CommandContext(t.Context(), "dd", "of="+p.dir+"/a.cfg", "conv=notrunc", "oflag=append", "status=none")
	in, err := cmd.StdinPipe()
	must(t, err)
	var output strings.Builder
	cmd.Stderr = &output
	must(t, cmd.Start())
	testutil.Eventually(p.t, "dd has opened the file", func() bool {
		out, _ := exec.Command("readlink", "/proc/"+strconv.Itoa(cmd.Process.Pid)+"/fd/1").Output()
		return strings.Contains(string(out), "a.cfg")
	})
	p.set("config/a.cfg", "two\n")
	_, _ = in.Write([]byte("three\n"))
	in.Close()
	if err := cmd.Wait(); err == nil || !strings.Contains(output.String(), "Stale") {
		t.Errorf("%v %s", err, &output)
	}
	p.want("a.cfg", "two\n")
}

func TestCommonToolsWork(t *testing.T) {
	p := newFixture(t)
	p.set("config/a.cfg", "one used\n")
	p.sh("sed -i s/one/two/ a.cfg")
	p.want("a.cfg", "two used\n")
	p.sh("printf 'three used\n' >/tmp/$$ && cp -a /tmp/$$ a.cfg && install -m 600 /tmp/$$ b.cfg && rm /tmp/$$")
	p.want("a.cfg", "three used\n")
	p.want("b.cfg", "three used\n")
	p.refused("rm b.cfg", "busy")
	p.refused("mv b.cfg c.cfg", "busy")
	p.refused("mv b.cfg b.cfg~", "Operation not permitted")
	p.sh("mkdir -p some/where && echo x >some/where/file && mv some/where/file some/else && rmdir some/where")
	p.want("some/else", "x\n")
	for tool, lines := range map[string][]string{
		"vim": {`vim -Nu NONE -es +'%s/three/four/' +wq a.cfg`},
		"rsync": {
			`rsync -a a.cfg b.cfg copy/`,
			`sed s/three/four/ a.cfg >copy.tmp && touch -d 2001-01-01 copy.tmp && rsync -a copy.tmp a.cfg`,
		},
		"git": {
			"git init -q . && git config user.email a@b && git config user.name a && git add a.cfg && git commit " +
				"-qm one", `sed -i 's/^/#/' a.cfg && git commit -qam two`,
			"git show HEAD~:a.cfg >a.cfg && test -n \"$(git diff)\"",
			`sed 's/three/four/' a.cfg >a.tmp && mv a.tmp a.cfg`,
		},
	} {
		t.Run(tool, func(t *testing.T) {
			if _, err := exec.LookPath(tool); err != nil {
				t.Skip(err)
			}
			p.set("config/a.cfg", "three used\n")
			for _, line := range lines {
				p.sh(line)
			}
			p.want("a.cfg", "four used\n")
		})
	}
	for kv := range p.snapshot().All("config/") {
		if strings.Contains(kv.Key, "tmp") || strings.Contains(kv.Key, "/.") {
			t.Errorf("%s was replicated", kv.Key)
		}
	}
}

func TestFileRewrittenByGitIsNeverDeleted(t *testing.T) {
	p := newFixture(t)
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err)
	}
	p.set("config/a.cfg", "one used\n")
	p.set("config/b.cfg", "one\n")
	p.sh("git init -q . && git config user.email a@b && git config user.name a && git add a.cfg b.cfg && git commit " +
		"-qm one")
	p.set("config/a.cfg", "two used\n")
	p.set("config/b.cfg", "two\n")
	p.sh("git checkout -q a.cfg b.cfg && git diff --exit-code")
	p.want("a.cfg", "one used\n")
	p.want("b.cfg", "one\n")
	p.set("config/c.cfg", "")
	p.sh("git add c.cfg && git commit -qm empty")
	p.set("config/c.cfg", "three\n")
	p.sh("git checkout -q c.cfg")
	testutil.Eventually(p.t, "a file that is empty in git is emptied", func() bool { return p.get("c.cfg") == "" })
	if log := p.sh("cat .clusterlog"); strings.Contains(log, "deleted") {
		t.Errorf("the file was briefly missing: %s", log)
	}
	if got := p.sh("git rm -q a.cfg b.cfg c.cfg && ls"); got != "firewall\nha\nlocal\nlxc\nnodes\npriv\nqemu-server\n" {
		t.Errorf("files after git rm: %s", got)
	}
	testutil.Eventually(p.t, "b.cfg is deleted", func() bool { return p.get("b.cfg") == "none" })
	testutil.Eventually(p.t, "a.cfg is kept, and the reason is recorded", func() bool {
		return strings.Contains(p.sh("cat .errors"), "a.cfg: it is in use")
	})
	testutil.Eventually(p.t, "a.cfg reappears", func() bool { _, err := p.try("test -e a.cfg"); return err == nil })
}

func TestMovingGuestConfigCallsRenameHook(t *testing.T) {
	p := newFixture(t)
	p.set("config/nodes/n2/qemu-server/101.conf", "memory: 64\n")
	p.sh("mv nodes/n2/qemu-server/101.conf qemu-server/")
	_, renamed := p.changes()
	if diff := cmp.Diff([]string{"nodes/n2/qemu-server/101.conf nodes/n1/qemu-server/101.conf"}, renamed); diff != "" {
		t.Error(diff)
	}
	if got := p.sh("find nodes -type f"); got != "nodes/n1/qemu-server/101.conf\n" {
		t.Errorf("files: %s", got)
	}
}

func TestGeneratedFilesHavePmxcfsFormat(t *testing.T) {
	p := newFixture(t)
	p.set("config/nodes/n2/qemu-server/101.conf", "memory: 64\n")
	p.set("config/storage.cfg", "")
	var got struct {
		Nodelist map[string]struct{ Online int }
		Cluster  struct{ Quorate, Nodes int }
		IDs      map[string]struct{ Node string }
		Data     []struct{ Node, Msg string }
		Storage  int64 `json:"storage.cfg"`
	}
	for _, name := range generatedFiles() {
		if name != errorsFile {
			must(t, json.Unmarshal([]byte(p.sh("cat "+name)), &got))
		}
	}
	if got.Nodelist["n1"].Online != 1 || got.Nodelist["n2"].Online != 0 || got.Cluster.Quorate != 1 ||
		got.Cluster.Nodes != 2 || got.IDs["101"].Node != "n2" || got.Storage != 4 {
		t.Errorf("got %+v", got)
	}
	if len(got.Data) != 2 || got.Data[0].Msg != "storage.cfg: created" || got.Data[0].Node != "n1" {
		t.Errorf("the log is %+v", got.Data)
	}
}

// The unmounter process considers the agent (the daemon that serves the mount) hung when its pings stop.
func TestHungAgentsMountIsRemovedAndRestored(t *testing.T) {
	p := newFixture(t, "/proc/self/exe", "unmount")
	before, err := sys.MountedOn(p.dir)
	must(t, err)
	// The agent's ping interval exceeds the timeout of this test's unmounter.
	testutil.Eventually(p.t, "the mount was replaced", func() bool {
		now, err := sys.MountedOn(p.dir)
		return err == nil && now.Source != "" && now.Source != before.Source
	})
}

func TestAnotherFileSystemIsNotMountedOver(t *testing.T) {
	p := newFixture(t)
	dir := t.TempDir()
	must(t, sys.Mount{Source: "none", Target: dir, Type: "tmpfs"}.Do())
	_, err := mount(dir, p.config)
	if err == nil || !strings.Contains(err.Error(), "a file system of type tmpfs is mounted on "+dir) {
		t.Error(err)
	}
	must(t, sys.ForceUnmount(dir))
}

func TestStaleMountIsReplaced(t *testing.T) {
	config, dir := newFixture(t).config, t.TempDir() // nothing remounts this directory
	old, err := mount(dir, config)
	must(t, err)
	m, err := mount(dir, config)
	must(t, err)
	if now, err := sys.MountedOn(dir); err != nil || now.Source != m.name || m.name == old.name {
		t.Errorf("%+v is mounted, %v", now, err)
	}
	m.unmount()
	old.unmount()
}

func TestContainersHaveADirectoryALinkAndATypeInTheList(t *testing.T) {
	p := newFixture(t)
	p.set("vmid/200", "n1 lxc")
	p.set("config/nodes/n1/lxc/200.conf", "hostname: box\n")
	p.set("config/nodes/n1/lxc/201.conf", "from an earlier version\n")
	want := "nodes/n1/lxc\nhostname: box\nfrom an earlier version\n"
	if got := p.sh("readlink lxc && cat lxc/*"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := p.sh("cat .vmlist"); !strings.Contains(got, `"type": "lxc"`) || strings.Contains(got, `"201"`) {
		t.Error(got)
	}
}

func TestLXCSymlinkDoesNotHideLegacyFiles(t *testing.T) {
	p := newFixture(t)
	p.set("config/lxc/200.conf", "old\n")
	if got := p.sh("echo new >>lxc/200.conf && cat lxc/200.conf && rm lxc/200.conf"); got != "old\nnew\n" {
		t.Errorf("got %q", got)
	}
}

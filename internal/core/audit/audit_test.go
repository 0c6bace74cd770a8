package audit_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
)

const vm = "config/nodes/n1/qemu-server/100.conf"

func describe(subjects []audit.Subject) (lines []string) {
	for _, s := range subjects {
		line := fmt.Sprintf("%s %q %d", s.Action, s.Section, s.VMID)
		for _, c := range s.Changes {
			line += fmt.Sprintf("; %s: %s > %s", c.Key, c.Old, c.New)
		}
		lines = append(lines, line)
	}
	return lines
}

func TestChangesAreReportedBySetting(t *testing.T) {
	for _, c := range []struct {
		key, old, next string
		want           []string
	}{
		{vm, "cores: 1\nname: a\n", "name: a\ncores: 1\n", nil},
		{vm, "cores: 1\n", "cores: 1\nlock: backup\n", nil},
		{vm, "boot: c\n", "boot: \n", []string{`changed "" 100; boot: c > ""`}},
		{
			vm, "#one\n#two\ncores: 1\ncipassword: a\nonboot: 1\n", "#three\ncores: 2\ncipassword: b\nnew-option: x\n",
			[]string{`changed "" 100; comment: (hidden) > (hidden); cores: 1 > 2; cipassword: (hidden) > (hidden); ` +
				`onboot: 1 > ; new-option:  > (hidden)`},
		},
		{
			vm, "cores: 1\n", "cores: 1\n[PENDING]\ncores: 2\n[first]\ncores: 1\n",
			[]string{`created "[PENDING]" 100; cores:  > 2`, `created "[first]" 100`},
		},
		{
			"config/storage.cfg", "dir: a\n\tpath /a\n\ndir: b\n\tpath /b\n", "dir: b\n\tpath /b\n\tdisable\n",
			[]string{`changed "dir: b" 0; disable:  > 1`, `deleted "dir: a" 0; path: /a > `},
		},
		{
			"config/ha/resources.cfg", "vm: 100\n\tstate started\n", "vm: 100\n\tstate stopped\n",
			[]string{`changed "vm: 100" 100; state: started > stopped`},
		},
		{
			"config/user.cfg", "group:g:a@pve,b@pve::\nacl:1:/vms/100:a@pve,@g:PVEVMUser:\n",
			"group:g:a@pve,c@pve::\nacl:1:/vms/100:@g:PVEVMUser:\nacl:0:/vms/100:a@pve:PVEAdmin:\n",
			[]string{
				`changed "group: g" 0; users: b@pve > ; users:  > c@pve`,
				`changed "acl: /vms/100" 100; a@pve: PVEVMUser > PVEAdmin (not propagated)`,
			},
		},
		{
			"config/firewall/100.fw", "[RULES]\nIN DROP\nIN ACCEPT # a\n", "[RULES]\nIN ACCEPT # a\nIN DROP\n",
			[]string{`changed "[RULES]" 100; rule 0: IN DROP > IN ACCEPT; rule 1: IN ACCEPT > IN DROP`},
		},
		{
			"config/priv/shadow.cfg", "ann:a:\njoe:b:\n", "ann:a:\njoe:c:\n",
			[]string{`changed "user: joe" 0; password: (hidden) > (hidden)`},
		},
		{"config/status.cfg", "name: a\n", "name: b\n", []string{`changed "" 0; text: (hidden) > (hidden)`}},
		{"node/n1", `{"mgmt":"10.0.0.1","votes":0}`, `{"mgmt":"10.0.0.1","votes":1}`, nil},
		{
			"sdn/forward/tcp/2222", `{"vmid":100,"guest_port":22}`, `{"vmid":100,"guest_port":80}`,
			[]string{`changed "" 100; guest_port: 22 > 80`},
		},
	} {
		got := audit.Compare([]audit.Write{{Key: c.key, Old: []byte(c.old), New: []byte(c.next)}}, audit.Actor{})
		if diff := cmp.Diff(c.want, describe(got)); diff != "" {
			t.Errorf("%s with %q (-want +got):\n%s", c.key, c.next, diff)
		}
	}
}

func TestAMigrationIsOneChange(t *testing.T) {
	conf := []byte("cores: 1\n")
	got := audit.Compare([]audit.Write{{Key: vm, Old: conf}, {Key: strings.Replace(vm, "n1", "n2", 1), New: conf}},
		audit.Actor{})
	if diff := cmp.Diff([]string{`changed "" 100; node: n1 > n2`}, describe(got)); diff != "" {
		t.Error(diff)
	}
}

func TestTextInAnUnexpectedPlaceIsHidden(t *testing.T) {
	const pasted = "hunter2\n\thunter2\nfoo: a hunter2\n\tpassword hunter2\n# hunter2\nkey = hunter2 x\n" +
		"user:a@pve:1:0::::hunter2:hunter2:hunter2\n[x]\nsmbios1: serial=hunter2 x\nlxc.environment: A=hunter2\n"
	for file := range strings.FieldsSeq("nodes/n1/lxc/100.conf datacenter.cfg storage.cfg ceph.conf user.cfg " +
		"firewall/cluster.fw firewall/other.fw priv/notifications.cfg priv/shadow.cfg priv/token.cfg priv/fence/n1 x") {
		key := "config/" + file
		changes := describe(audit.Compare([]audit.Write{{Key: key, New: []byte(pasted)}}, audit.Actor{}))
		if got := fmt.Sprint(changes, audit.Redact(key, []byte(pasted))); changes == nil ||
			strings.Contains(got, "hunter2") {
			t.Errorf("%s: %s", file, got)
		}
	}
}

func TestAnEntryIsBounded(t *testing.T) {
	var users strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&users, "user:u%d@pve:1:0:%s:::::\n", i, strings.Repeat("x", i%2000+1))
	}
	writes := []audit.Write{{Key: "config/user.cfg", New: []byte(users.String())}}
	e := audit.Entry{Subjects: audit.Compare(writes, audit.Actor{})}.Bounded()
	kept := 0
	for _, s := range e.Subjects {
		kept += len(s.Changes)
	}
	if data, _ := json.Marshal(e); len(data) > audit.MaxChangeBytes || kept == 0 || kept+e.Omitted != 3*5000 {
		t.Errorf("%d bytes with %d changes, and %d omitted", len(data), kept, e.Omitted)
	}
}

func TestScrubRemovesWhatLooksSecret(t *testing.T) {
	for text, want := range map[string]string{
		`Post "https://u:pw@hooks.example/T0/B0?x=1": EOF`:    `Post "https://hooks.example/(hidden)": EOF`,
		`vers=3,password=a,b c`:                               `vers=3,password=(hidden) c`,
		`API_KEY="a \" b" next`:                               `API_KEY=(hidden) next`,
		`with.cores=2 with.args="-spice x" with.hidden=a`:     `with.cores=2 with.args=(hidden) with.hidden=a`,
		`hash $6$salt$abc and PVE:joe@pve:1234::c2ln`:         `hash (hidden) and (hidden)`,
		`Authorization: Bearer abcdefgh.ijkl`:                 `Authorization: (hidden)`,
		"-----BEGIN EC PRIVATE KEY-----\nAB\n-----END K-----": `(hidden)`,
		`UPID:n1:1:2:3:qmstart:100:joe@pve!token: key=a/b`:    `UPID:n1:1:2:3:qmstart:100:joe@pve!token: key=a/b`,
	} {
		if got := audit.Scrub(text); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestKnownSecretsDoNotDisguiseOthers(t *testing.T) {
	known := audit.Secrets{}
	known.AddFile(model.ConfigPrefix+"priv/ca.key",
		[]byte("-----BEGIN EC PRIVATE KEY-----\nours\n-----END EC PRIVATE KEY-----"))
	known.AddText("token=password\nsecret=https://hooks.example/T0")
	for _, text := range []string{
		"-----BEGIN EC PRIVATE KEY-----\nleaked\n-----END EC PRIVATE KEY-----", "password=leaked",
		"https://hooks.example/T0/leaked", "cut\n" + strings.Repeat("leaked00", 8) + "\n",
	} {
		if got := known.Scrubber()(text); strings.Contains(got, "leaked") {
			t.Errorf("%q becomes %q", text, got)
		}
	}
}

package pending_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

func parse(t *testing.T, text string) *pveconf.Guest {
	t.Helper()
	g, err := pveconf.ParseGuest([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return g
}

const before = `boot: order=virtio0;virtio1;net0
cores: 2
memory: 512
name: web
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
unused0: nas:100/old.raw
virtio0: nas:100/a.raw,size=1G
virtio1: nas:100/b.raw,size=1G
`

func set(pairs ...string) map[string]string {
	m := map[string]string{}
	for i := 0; i < len(pairs); i += 2 {
		m[pairs[i]] = pairs[i+1]
	}
	return m
}

// Each case has a configuration, an edit, and the results after Stage and after Apply. The results omit unchanged lines
// and mark removed ones with "-".
func TestEditIsStagedAndApplied(t *testing.T) {
	for _, c := range []struct {
		name            string
		old             string
		edit            pending.Edit
		staged, applied string
		free            string
	}{
		{
			name:    "options outside the machine apply immediately",
			edit:    pending.Edit{Set: set("name", "db", "onboot", "1"), Delete: []string{"unused7"}},
			staged:  "-name: web\nname: db\nonboot: 1\n",
			applied: "-name: web\nname: db\nonboot: 1\n",
		},
		{
			name:    "an empty value deletes the key",
			old:     before + "ciuser: joe\ncpu: host\ntags: a;b\n",
			edit:    pending.Edit{Set: set("cicustom", "", "tags", "", "ciuser", " ", "cpu", "")},
			staged:  "-ciuser: joe\n-tags: a;b\n\n[PENDING]\ndelete: cpu\n",
			applied: "-ciuser: joe\n-cpu: host\n-tags: a;b\n",
		},
		{
			name:   "other changes and deletions are pending, sorted",
			edit:   pending.Edit{Set: set("memory", "1024", "cpu", "host"), Delete: []string{"cores", "net0"}},
			staged: "\n[PENDING]\ncpu: host\ndelete: cores,net0\nmemory: 1024\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;virtio1\n-cores: 2\n-memory: 512\n" +
				"memory: 1024\n-net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\ncpu: host\n",
		},
		{
			name:   "a removed disk keeps its volume",
			edit:   pending.Edit{Delete: []string{"virtio1"}},
			staged: "\n[PENDING]\ndelete: virtio1\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;net0\n-virtio1: nas:100/b.raw,size=1G\n" +
				"unused1: nas:100/b.raw\n",
		},
		{
			name:   "force deletes the volume",
			edit:   pending.Edit{Delete: []string{"virtio1"}, Force: true},
			staged: "\n[PENDING]\ndelete: !virtio1\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;net0\n-virtio1: nas:100/b.raw,size=1G\n" +
				"unused1: nas:100/b.raw\n",
			free: "nas:100/b.raw",
		},
		{
			name:   "protection set later keeps the volume",
			old:    before + "protection: 1\n\n[PENDING]\ndelete: !virtio1\n",
			edit:   pending.Edit{Set: set("name", "db")},
			staged: "-name: web\nname: db\n\n[PENDING]\ndelete: !virtio1\n",
			applied: "-name: web\nname: db\n-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;net0\n-virtio1: " +
				"nas:100/b.raw,size=1G\nunused1: nas:100/b.raw\n",
		},
		{
			name:    "force applies only to disks",
			edit:    pending.Edit{Delete: []string{"cores"}, Force: true},
			staged:  "\n[PENDING]\ndelete: cores\n",
			applied: "-cores: 2\n",
		},
		{
			name: "an unused volume is deleted before its key",
			edit: pending.Edit{Delete: []string{"unused0"}}, free: "nas:100/old.raw",
		},
		{
			name:   "a disk gets another volume",
			edit:   pending.Edit{Set: set("virtio1", "nas:100/old.raw,ro=1")},
			staged: "-unused0: nas:100/old.raw\n\n[PENDING]\nvirtio1: nas:100/old.raw,ro=1\n",
			applied: "-unused0: nas:100/old.raw\n-virtio1: nas:100/b.raw,size=1G\nvirtio1: nas:100/old.raw,ro=1\n" +
				"unused0: nas:100/b.raw\n",
		},
		{
			name:   "a volume moves from one disk to another",
			edit:   pending.Edit{Delete: []string{"virtio1"}, Set: set("scsi1", "nas:100/b.raw")},
			staged: "\n[PENDING]\ndelete: virtio1\nscsi1: nas:100/b.raw\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;net0\n-virtio1: nas:100/b.raw,size=1G\n" +
				"scsi1: nas:100/b.raw\n",
		},
		{
			name: "an unchanged value is not pending", old: before + "\n[PENDING]\ncores: 4\n",
			edit: pending.Edit{Set: set("cores", "2")},
		},
		{
			name: "the last change wins", old: before + "\n[PENDING]\ncores: 4\ndelete: memory\n",
			edit:    pending.Edit{Set: set("memory", "64"), Delete: []string{"cores"}},
			staged:  "\n[PENDING]\ndelete: cores\nmemory: 64\n",
			applied: "-cores: 2\n-memory: 512\nmemory: 64\n",
		},
		{
			name: "a reverted change is dropped", old: before + "\n[PENDING]\ncores: 4\ndelete: memory,net0\n",
			edit:   pending.Edit{Revert: []string{"cores", "memory", "name"}},
			staged: "\n[PENDING]\ndelete: net0\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;virtio1\n-net0: " +
				"virtio=BC:24:11:00:00:01,bridge=vmbr0\n",
		},
		{
			name:    "a new disk that is reverted keeps its volume",
			old:     before + "\n[PENDING]\nvirtio2: nas:100/new.raw\n",
			edit:    pending.Edit{Revert: []string{"virtio2"}},
			staged:  "unused1: nas:100/new.raw\n",
			applied: "unused1: nas:100/new.raw\n",
		},
		{
			name: "a pending disk is deleted with force", old: before + "\n[PENDING]\nvirtio2: nas:100/new.raw\n",
			edit:    pending.Edit{Delete: []string{"virtio2"}, Force: true},
			staged:  "unused1: nas:100/new.raw\n",
			applied: "unused1: nas:100/new.raw\n", free: "nas:100/new.raw",
		},
		{
			name: "a new CD drive is bootable, a new disk only on request",
			edit: pending.Edit{
				Set: set("ide2", "iso:iso/a.iso,media=cdrom", "ide3", "nas:vm-100-cloudinit,media=cdrom", "scsi3",
					"nas:100/c.raw"),
			},
			staged: "\n[PENDING]\nboot: order=virtio0;virtio1;net0;ide2\nide2: iso:iso/a.iso,media=cdrom\nide3: " +
				"nas:vm-100-cloudinit,media=cdrom\nscsi3: nas:100/c.raw\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0;virtio1;net0;ide2\nide2: " +
				"iso:iso/a.iso,media=cdrom\nide3: nas:vm-100-cloudinit,media=cdrom\nscsi3: nas:100/c.raw\n",
		},
		{
			name:    "an explicit boot order takes precedence",
			edit:    pending.Edit{Set: set("ide2", "iso:iso/a.iso,media=cdrom", "boot", "order=virtio0")},
			staged:  "\n[PENDING]\nboot: order=virtio0\nide2: iso:iso/a.iso,media=cdrom\n",
			applied: "-boot: order=virtio0;virtio1;net0\nboot: order=virtio0\nide2: iso:iso/a.iso,media=cdrom\n",
		},
		{
			name: "a CD medium is not kept as unused", old: "ide2: iso:iso/a.iso,media=cdrom\n",
			edit:    pending.Edit{Set: set("cdrom", "none,media=cdrom")},
			staged:  "\n[PENDING]\nide2: none,media=cdrom\n",
			applied: "-ide2: iso:iso/a.iso,media=cdrom\nide2: none,media=cdrom\n",
		},
		{
			name: "the cloud-init disk is not kept", old: "ide2: nas:vm-100-cloudinit,media=cdrom\n",
			edit:    pending.Edit{Delete: []string{"ide2"}},
			staged:  "\n[PENDING]\ndelete: ide2\n",
			applied: "-ide2: nas:vm-100-cloudinit,media=cdrom\nunused0: nas:vm-100-cloudinit\n",
			free:    "nas:vm-100-cloudinit",
		},
		{
			name: "a replaced cloud-init disk is not kept", old: "ide2: nas:vm-100-cloudinit,media=cdrom\n",
			edit:   pending.Edit{Set: set("ide2", "fast:vm-100-cloudinit,media=cdrom")},
			staged: "\n[PENDING]\nide2: fast:vm-100-cloudinit,media=cdrom\n",
			applied: "-ide2: nas:vm-100-cloudinit,media=cdrom\nide2: fast:vm-100-cloudinit,media=cdrom\nunused0: " +
				"nas:vm-100-cloudinit\n", free: "nas:vm-100-cloudinit",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.old == "" {
				c.old = before
			}
			g := parse(t, c.old)
			free, err := pending.Stage(g, c.edit)
			if err != nil {
				t.Fatal(err)
			}
			current, _, _ := strings.Cut(c.old, "\n[PENDING]")
			if diff := cmp.Diff(change(current, c.staged), sorted(g)); diff != "" {
				t.Errorf("staged (-want +got):\n%s", diff)
			}
			parse(t, string(g.Bytes()))
			keys, err := pending.Keys(g)
			if err != nil {
				t.Fatal(err)
			}
			more, err := pending.Apply(g, keys...)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(change(current, c.applied), sorted(g)); diff != "" {
				t.Errorf("applied (-want +got):\n%s", diff)
			}
			if got := strings.Join(append(free, more...), " "); got != c.free {
				t.Errorf("to be deleted: %q, want %q", got, c.free)
			}
		})
	}
}

// change applies diff to the main section of old, sorts it, and appends the section in diff. Lines with "-" are
// removed.
func change(old, diff string) string {
	upper, section, waits := strings.Cut(diff, "\n[PENDING]\n")
	lines := strings.SplitAfter(strings.TrimSuffix(old, "\n")+"\n", "\n")
	for line := range strings.Lines(upper + "\n") {
		if gone, ok := strings.CutPrefix(line, "-"); ok {
			for i := range lines {
				if lines[i] == gone {
					lines[i] = ""
				}
			}
		} else if line != "\n" {
			lines = append(lines, line)
		}
	}
	text := sortLines(strings.Join(lines, ""))
	if waits {
		text += "[PENDING]\n" + section
	}
	return text
}

func sorted(g *pveconf.Guest) string {
	upper, section, waits := strings.Cut(string(g.Bytes()), "\n[PENDING]\n")
	text := sortLines(upper)
	if waits {
		text += "[PENDING]\n" + section
	}
	return text
}

func sortLines(text string) string {
	var lines []string
	for line := range strings.Lines(text) {
		if strings.TrimSpace(line) != "" {
			lines = append(lines, strings.TrimSpace(line)+"\n")
		}
	}
	for i := range lines {
		for j := i; j > 0 && lines[j] < lines[j-1]; j-- {
			lines[j], lines[j-1] = lines[j-1], lines[j]
		}
	}
	return strings.Join(lines, "")
}

func TestRevertRestoresOriginalFile(t *testing.T) {
	for _, old := range []string{
		before, before + "\n[snap]\ncores: 1\n",
		"#text\n" + before + "\n[special:cloudinit]\nname: web\n\n[snap]\ncores: 1\n", "",
	} {
		g := parse(t, old)
		if _, err := pending.Stage(g, pending.Edit{
			Set: set("cores", "8", "cpu", "host"), Delete: []string{"memory"},
		}); err != nil {
			t.Fatal(err)
		}
		staged := string(g.Bytes())
		if i, j := strings.Index(staged, "\n[PENDING]\n"), strings.Index(staged, "\n[s"); i < 0 && old != "" ||
			j >= 0 && j < i {
			t.Errorf("the section is not first:\n%s", staged)
		}
		if _, err := pending.Stage(g, pending.Edit{Revert: []string{"cores", "cpu", "memory"}}); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(old, string(g.Bytes())); diff != "" {
			t.Errorf("(-before +after):\n%s", diff)
		}
	}
}

func TestInvalidEditIsRefused(t *testing.T) {
	for _, c := range []struct {
		edit pending.Edit
		kind error
		want string
	}{
		{pending.Edit{Delete: []string{"wheels"}}, model.ErrInvalid, "wheels: no such option"},
		{pending.Edit{Set: set("cores", "many")}, model.ErrInvalid, "cores:"},
		{pending.Edit{Set: set("name", "-")}, model.ErrInvalid, "name:"},
		{
			pending.Edit{Set: set("scsi0", "nas:100/a.raw")},
			model.ErrInvalid,
			"scsi0: nas:100/a.raw is already attached as virtio0; a volume can be attached only once",
		},
		{
			pending.Edit{Set: set("scsi0", "nas:1/n.raw", "scsi1", "nas:1/n.raw")},
			model.ErrInvalid,
			"a volume can be attached only once",
		},
	} {
		_, err := pending.Stage(parse(t, before), c.edit)
		if !errors.Is(err, c.kind) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c.edit, err)
		}
	}
	for _, key := range []string{"virtio0", "unused0"} {
		_, err := pending.Stage(parse(t, before+"protection: 1\n"), pending.Edit{Delete: []string{key}})
		if !errors.Is(err, model.ErrBusy) {
			t.Errorf("%s of a protected guest: %v", key, err)
		}
	}
}

func TestRowsShowCurrentAndPendingValues(t *testing.T) {
	g := parse(t,
		"cores: 2\nmemory: 512\nvirtio1: nas:1/b.raw\n\n[PENDING]\ncores: 4\ndelete: memory,!virtio1\nvga: std\n")
	got, err := pending.Rows(g)
	want := []pending.Row{
		{Key: "cores", Value: "2", Pending: "4"},
		{Key: "memory", Value: "512", Delete: true},
		{Key: "virtio1", Value: "nas:1/b.raw", Delete: true, Force: true},
		{Key: "vga", Pending: "std"},
	}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	next, err := pending.Merged(g)
	if err != nil || string(next.Bytes()) != "cores: 4\nvga: std\nunused0: nas:1/b.raw\n" {
		t.Errorf("%v\n%s", err, next.Bytes())
	}
	if len(g.Sections()) != 1 {
		t.Error("the file itself was changed")
	}
}

func TestOnlyAGuestsOwnVolumesAreKeptAsUnused(t *testing.T) {
	own := []string{
		"nas:100/a.raw", "lvm:vm-100-disk-0", "nas:9000/base-9000-disk-0.raw/100/vm-100-disk-1.qcow2",
		"ceph:base-9000-disk-0/vm-100-disk-0", "zfs:old",
	}
	others := []string{
		"lvm:vm-101-disk-0", "lvm:vm-9999-pvc-100", "nas:100/base-100-disk-0.raw/101/vm-101-disk-0.qcow2",
	}
	g := &pveconf.Guest{}
	for _, volume := range slices.Concat(others, own) {
		if err := g.AddUnused(volume); err != nil {
			t.Fatal(err)
		}
	}
	had := g.Clone()
	pending.DropForeignUnused(had, 100, g.Unused())
	if diff := cmp.Diff(pending.Volumes(g), pending.Volumes(had)); diff != "" {
		t.Errorf("the previous values are lost (-want +got):\n%s", diff)
	}
	pending.DropForeignUnused(g, 100, nil)
	if diff := cmp.Diff(own, pending.Volumes(g)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestVolumeIsInUseWhereverReferenced(t *testing.T) {
	g := parse(t, "virtio0: nas:1/a.raw\nunused0: nas:1/u.raw\nvmstate: nas:1/m.raw\n\n[PENDING]\nscsi0: "+
		"nas:1/p.raw\n\n[snap]\nvirtio0: nas:1/s.raw\nvmstate: nas:1/sm.raw\nide2: "+
		"nas:1/vm-1-cloudinit.raw,media=cdrom\n\n[old]\nx\nvirtio0: nas:1/o.raw\n")
	for id, want := range map[string]string{
		"nas:1/a.raw": "virtio0", "nas:1/p.raw": "scsi0", "nas:1/s.raw": "snapshot snap", "nas:1/o.raw": "[old]",
		"nas:1/u.raw": "", "nas:1/x.raw": "",
		"nas:1/m.raw": "vmstate", "nas:1/sm.raw": "snapshot snap",
		"nas:1/vm-1-cloudinit.raw": "", // it is regenerated after a rollback
	} {
		if got := pending.UsedBy(g, id); got != want {
			t.Errorf("%s is used by %q, want %q", id, got, want)
		}
	}
}

// Keys that take effect immediately must never be pending, and keys that define the VM must be.
func TestPendingKeysAgreeWithEffectsTable(t *testing.T) {
	for _, r := range pveconf.Effects() {
		key := strings.ReplaceAll(r.Key, "[n]", "0")
		if r.Options != "" || key == "template" {
			continue
		}
		if r.Effect == pveconf.Immediate && !pending.Immediate(key) && pending.PartOf(key) == pending.Fixed {
			t.Errorf("%s applies immediately but is pending", key)
		}
		// which the guest reads when it starts
		if r.Effect == pveconf.AtStart && pending.Immediate(key) && !cloudinit.IsKey(key) {
			t.Errorf("%s applies at the start but is never pending", key)
		}
	}
}

func TestHotplugOptionSelectsPluggableParts(t *testing.T) {
	for _, c := range []struct {
		conf string
		part pending.Part
		want bool
	}{
		{"cores: 1\n", pending.Disk, true},
		{"cores: 1\n", pending.NIC, true},
		{"cores: 1\n", pending.CPUs, false},
		{"cores: 1\n", pending.Balloon, true},
		{"cores: 1\n", pending.Fixed, false},
		{"hotplug: 0\n", pending.Disk, false},
		{"hotplug: 0\n", pending.Share, true},
		{"hotplug: network,cpu\n", pending.CPUs, true},
		{"hotplug: network,cpu\n", pending.Disk, false},
	} {
		if got := pending.Pluggable(parse(t, c.conf), c.part); got != c.want {
			t.Errorf("%q part %d: %v", c.conf, c.part, got)
		}
	}
	for _, c := range []struct {
		old, value string
		want       bool
	}{
		{"cores: 1\n", "0", true},
		{"hotplug: 0\n", "", true},
		{"cores: 1\n", "disk,cpu", false},
		{"hotplug: memory\n", "disk", false},
		{"hotplug: memory\n", "disk,memory", true},
		{"hotplug: cpu\n", "", false},
	} {
		if got := pending.HotplugAppliesNow(parse(t, c.old), c.value); got != c.want {
			t.Errorf("%q becomes %q: %v", c.old, c.value, got)
		}
	}
}

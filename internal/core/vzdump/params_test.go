package vzdump_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/schema"
	"sauh.dev/sauh/internal/core/vzdump"
)

// params reads words of the form key=value.
func params(text string) map[string]string {
	m := map[string]string{}
	for word := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(word, "=")
		m[key] = value
	}
	return m
}

func TestEveryParameterOfTheSchemaIsKnown(t *testing.T) {
	var want []string
	for _, p := range schema.Load().Method("POST /nodes/{node}/vzdump").Params {
		want = append(want, p.Name)
	}
	got := append(slices.Collect(maps.Keys(vzdump.Params())), "job-id", "stdout")
	slices.Sort(got)
	slices.Sort(want)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestParseOptions(t *testing.T) {
	for text, want := range map[string]vzdump.Options{
		"vmid=101,100;101": {
			Selection: vzdump.Selection{VMIDs: []model.VMID{100, 101}}, Storage: "local", Mode: vzdump.Snapshot,
			IONice:       7,
			ExcludePaths: []string{"/tmp/?*", "/var/tmp/?*", "/var/run/?*.pid"}, Remove: true, LockWait: 3 * time.Hour,
			StopWait: 10 * time.Minute, Notification: vzdump.Notification{NotificationMode: "auto", MailTo: []string{}},
		},
		"exclude=100 dumpdir=/mnt/b/ mode=stop compress=zstd zstd=3 bwlimit=0 ionice=8 fleecing=1,storage=fast " +
			"stdexcludes=0 exclude-path=/a notes-template={{vmid}} protected=yes remove=0 prune-backups=keep-last=2 " +
			"lockwait=0 stopwait=1 script=/hook job-id=j stop=1 mailnotification=failure quiet=1": {
			Selection: vzdump.Selection{All: true, Exclude: []model.VMID{100}}, DumpDir: "/mnt/b", Mode: vzdump.Stop,
			Compression: "zstd", Threads: 3, BandwidthKiB: new(int64(0)), IONice: 8, Fleecing: "fast",
			ExcludePaths: []string{"/a"}, NotesTemplate: "{{vmid}}", Protected: true, Prune: "keep-last=2",
			StopWait: time.Minute, Script: "/hook", JobID: "j", StopRunning: true,
			Notification: vzdump.Notification{NotificationMode: "auto", MailTo: []string{}, FailureOnly: true},
		},
	} {
		got, err := vzdump.ParseOptions(params(text))
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", text, err, diff)
		}
	}
}

func TestParseOptionsErrorNamesInvalidParameter(t *testing.T) {
	for text, param := range map[string]string{
		"": "vmid", "all=0": "vmid", "vmid=abc": "vmid", "vmid=100 all=1": "all", "vmid=100 pool=p": "pool",
		"vmid=100 exclude=101": "exclude", "all=maybe": "all", "all=1 compress=xz": "compress",
		"all=1 stdout=1":  "stdout",
		"all=1 mode=fast": "mode", "all=1 ionice=9": "ionice", "all=1 bwlimit=-1": "bwlimit",
		"all=1 dumpdir=b":              "dumpdir",
		"all=1 dumpdir=/b storage=nas": "dumpdir", "all=1 storage=../x": "storage", "all=1 fleecing=nas": "fleecing",
		"all=1 prune-backups=keep-last=x": "prune-backups", "all=1 notes-template={{name}}": "notes-template",
		`all=1 notes-template=a\tb`: "notes-template", "all=1 performance=fast=1": "performance",
		"all=1 lockwait=99999999999999": "lockwait",
	} {
		_, err := vzdump.ParseOptions(params(text))
		if invalid, ok := errors.AsType[*model.InvalidError](err); !ok || invalid.Param != param {
			t.Errorf("%s: got %v, want an error about %s", text, err, param)
		}
	}
}

func TestAParameterWithoutEffectGivesAWarning(t *testing.T) {
	for _, text := range []string{
		"tmpdir=/t", "mailto=-oQ/tmp", "notification-mode=legacy-sendmail", "fleecing=enabled=0",
		"performance=max-workers=4", "performance=pbs-entries-max=9", "pbs-change-detection-mode=data", "compress=1",
		"mailnotification=failure notification-mode=notification-system", "maxfiles=3", "color=red", "all=1",
		"mailto=root notification-mode=notification-system", "notification-mode=legacy-sendmail mailto=root",
	} {
		o, err := vzdump.ParseOptions(params("pool=p " + text))
		if key, _, _ := strings.Cut(text, "="); err != nil || len(o.Warnings) != 1 ||
			!strings.HasPrefix(o.Warnings[0], key) {
			t.Errorf("%s: got %q, %v", text, o.Warnings, err)
		}
	}
}

func TestNotesAreExpandedOnce(t *testing.T) {
	v := vzdump.NotesValues{Cluster: "demo", Node: "n1", GuestName: `{{node}}\n`, VMID: 100}
	if got := vzdump.ExpandNotes(`{{guestname}} {{vmid}}\n{{cluster}}/{{node}} \\n`,
		v); got != "{{node}}\\n 100\ndemo/n1 \\n" {
		t.Errorf("got %q", got)
	}
	const text = "C:\\new\nline"
	if got := vzdump.ExpandNotes(vzdump.LiteralNotes(text), v); got != text {
		t.Errorf("got %q, want %q", got, text)
	}
}

func TestParametersTakePrecedenceOverTheStorageAndTheDefaults(t *testing.T) {
	defaults, warnings, err := vzdump.ParseDefaults([]byte(
		"# defaults\nstorage: nas\nmode: stop\nprune-backups: keep-last=1\nexclude-path: \"/a b\" /c\nall: 1\n"))
	if err != nil || len(warnings) != 1 || !strings.HasPrefix(warnings[0], "all has no effect") {
		t.Fatalf("got %q, %v", warnings, err)
	}
	retention := func(storage string) string { return map[string]string{"nas": "keep-last=2"}[storage] }
	for text, want := range map[string]string{
		"":                           "storage=nas mode=stop prune-backups=keep-last=2",
		"storage=other mode=suspend": "storage=other mode=suspend prune-backups=keep-last=1",
		"dumpdir=/d":                 "dumpdir=/d mode=stop prune-backups=keep-last=1",
		"prune-backups=keep-all=1":   "storage=nas mode=stop prune-backups=keep-all=1",
	} {
		all := params(want)
		all["exclude-path"] = "/a b\n/c\n/d"
		if diff := cmp.Diff(all,
			vzdump.WithDefaults(params("exclude-path=/d "+text), defaults, retention)); diff != "" {
			t.Errorf("%s: %s", text, diff)
		}
	}
	if _, _, err := vzdump.ParseDefaults([]byte("\nmode: quick\n")); err == nil ||
		!strings.HasPrefix(err.Error(), "line 2: mode") {
		t.Errorf("got %v", err)
	}
}

func TestPigzSetsTheThreadsOfGzip(t *testing.T) {
	for pigz, want := range map[string]int{"0": 0, "1": 0, "3": 3} {
		if o, err := vzdump.ParseOptions(params("all=1 compress=gzip zstd=8 pigz=" + pigz)); err != nil ||
			o.Threads != want {
			t.Errorf("pigz=%s: got %d threads, %v", pigz, o.Threads, err)
		}
	}
}

func TestAnInvalidLineOfANodesDefaultsIsSkippedWithoutPruningMore(t *testing.T) {
	for file, want := range map[string]string{
		"# none\n": "",
		"\ufeffCompress : zstd\r\nmode: quick\r\nbwlimit: 5\r\n": "compress=zstd bwlimit=5",
		"storage nas\nprune-backups: keep-last=many\n":           "prune-backups=keep-all=1",
		"storage: nas\x00\x01":                                   "prune-backups=keep-all=1",
	} {
		d := vzdump.ParseNodeDefaults([]byte(file))
		if !maps.Equal(d.Values, params(want)) || (len(d.Skipped) == 0) != (want == "") {
			t.Errorf("%q: got %+v, want %s", file, d, want)
		}
	}
}

func TestTheCommandLineInTheLogIsOneLine(t *testing.T) {
	got := vzdump.CommandLine(map[string]string{"vmid": "100,101", "exclude-path": "/a\n/b*", "notes-template": "it's"})
	if want := `vzdump 100 101 --exclude-path /a --exclude-path '/b*' --notes-template 'it'\''s'`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestNodeDefaultsChangeRetentionOnlyAfterOptIn(t *testing.T) {
	for _, line := range []string{
		"prune-backups: keep-last=1", "remove: 1", "protected: 0", "storage: nas", "dumpdir: /b", "Script : /hook",
		"exclude-path: /srv", "mode: stop",
	} {
		for optIn, applies := range map[string]bool{
			"": false, "#apply-all: 1": false, "apply-all: 0": false, "apply-all: maybe": false, "apply-all: 1": true,
		} {
			d := vzdump.ParseNodeDefaults([]byte("bwlimit: 5\r\n" + line + "\r\n" + optIn))
			explained := strings.Contains(strings.Join(d.Skipped, ""), "add the line 'apply-all: 1'")
			if d.Values["bwlimit"] != "5" || (len(d.Values) > 1) != applies || explained == applies {
				t.Errorf("%q with %q: got %+v", line, optIn, d)
			}
		}
	}
}

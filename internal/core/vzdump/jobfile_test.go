package vzdump_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/textvariants"
)

const jobsText = `# Jobs of this cluster

# every night
vzdump: nightly
	comment caf%C3%A9%3A 100%25
	schedule 21:00
	# the large ones
	exclude 101,102
	exclude-path /a b
	exclude-path /c
	repeat-missed

realm-sync: ad
    realm   corp

vzdump: broken
	schedule daily
enabled 0

vzdump: listed
	schedule sat 02:00
	vmid 100,101
# the end
`

func parseJobs(t *testing.T, text string) vzdump.JobFile {
	t.Helper()
	return testutil.Value(vzdump.ParseJobs([]byte(text)))(t)
}

func TestABrokenSectionDoesNotAffectTheOtherJobs(t *testing.T) {
	want := map[string]string{
		"comment": "café: 100%", "schedule": "21:00", "exclude": "101,102", "exclude-path": "/a b\n/c",
		"repeat-missed": "1",
	}
	for name, text := range textvariants.Encodings(jobsText) {
		jobs := parseJobs(t, text).Jobs()
		if len(jobs) != 3 || jobs[0].Err != nil || jobs[2].Err != nil || !jobs[0].All || !jobs[0].RepeatMissed {
			t.Fatalf("%s: got %+v", name, jobs)
		}
		if diff := cmp.Diff(want, jobs[0].Values); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
		if err := jobs[1].Err; err == nil || !strings.HasPrefix(err.Error(), "line 18: ") {
			t.Errorf("%s: the broken job has the error %v", name, err)
		}
	}
}

func TestAnEditChangesOnlyItsOwnLines(t *testing.T) {
	change := func(id, set string, remove ...string) func(*vzdump.JobFile) error {
		return func(f *vzdump.JobFile) error {
			return f.Set(testutil.Value(f.Job(id))(t).Changed(params(set), remove))
		}
	}
	for name, c := range map[string]struct {
		edit     func(*vzdump.JobFile) error
		replaced []string
	}{
		"set": {
			change("listed", "mode=stop vmid=100;103"),
			[]string{"\tvmid 100,101\n", "\tvmid 100,103\n\tmode stop\n"},
		},
		"select": {change("listed", "pool=web"), []string{"\tvmid 100,101\n", "\tpool web\n"}},
		"delete": {
			change("nightly", "", "exclude-path", "exclude"),
			[]string{
				"\t# the large ones\n\texclude 101,102\n\texclude-path /a b\n\texclude-path /c\n", "", "-missed\n",
				"-missed\n\tall 1\n",
			},
		},
		"remove": {
			func(f *vzdump.JobFile) error { return f.Remove("broken") },
			[]string{"vzdump: broken\n\tschedule daily\nenabled 0\n\n", ""},
		},
		"add": {
			func(f *vzdump.JobFile) error { return f.Add(vzdump.NewJob("new", params("all=1 schedule=daily"))) },
			[]string{"# the end\n", "# the end\n\nvzdump: new\n\tschedule daily\n\tall 1\n"},
		},
		"purge": {
			func(f *vzdump.JobFile) error { return f.RemoveGuest(101) },
			[]string{"exclude 101,102", "exclude 102", "-missed\n", "-missed\n\tall 1\n", "vmid 100,101", "vmid 100"},
		},
	} {
		f := parseJobs(t, jobsText)
		testutil.Must(t, c.edit(&f))
		if diff := cmp.Diff(strings.NewReplacer(c.replaced...).Replace(jobsText), string(f.Bytes())); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestAJobWhoseLastGuestIsPurgedIsDeleted(t *testing.T) {
	f := parseJobs(t, "vzdump: one\n\tschedule daily\n\tvmid 100\n")
	if err := f.RemoveGuest(100); err != nil || len(f.Bytes()) > 0 {
		t.Errorf("got %q, %v", f.Bytes(), err)
	}
}

func TestAnEditThatWouldDamageTheFileIsRefused(t *testing.T) {
	f := parseJobs(t, jobsText)
	if err := f.Add(vzdump.NewJob("ad", params("all=1 schedule=daily"))); !errors.Is(err, model.ErrExists) {
		t.Errorf("the ID of another type: %v", err)
	}
	for _, j := range []vzdump.Job{
		vzdump.NewJob("broken", params("all=1 schedule=daily")),
		vzdump.NewJob("listed", map[string]string{"pool": "a\n\tscript /x"}),
		vzdump.NewJob("listed", map[string]string{"exclude-path": "/a\u00a0b"}),
	} {
		if err := f.Set(j); !errors.Is(err, model.ErrInvalid) || string(f.Bytes()) != jobsText {
			t.Errorf("%v: %v", j.Values, err)
		}
	}
}

func TestOnlyNewErrorsInAWrittenFileAreRefused(t *testing.T) {
	before := parseJobs(t, jobsText)
	for added, want := range map[string]string{
		"vzdump: a\n\tall 1\n\tschedule daily\n":                "<nil>",
		"vzdump: a\n\tall 1\n":                                  "line 24: schedule: property is missing",
		"vzdump: a\n\tall 1\n\tschedule 25:00\n":                "line 26: schedule",
		"vzdump: a\n\tall 1\n\tschedule daily\n\tcompress xz\n": "line 27: compress",
		"vzdump: a\n\tall 1\n\tall 0\n":                         "line 26: all: is set twice",
		"vzdump: listed\n\tall 1\n\tschedule daily\n":           "line 24: section: job listed is already defined",
		"vzdump: two words\n":                                   "line 24: section",
	} {
		if got := fmt.Sprint(parseJobs(t, jobsText+added).CheckEdit(before)); !strings.HasPrefix(got, want) {
			t.Errorf("%q: got %s, want %s", added, got, want)
		}
	}
}

func FuzzJobsSurviveAnAddedJob(f *testing.F) {
	f.Add(jobsText)
	f.Add("\tall 1\nvzdump: a\n#\n\n\tall\nvzdump :\n")
	f.Fuzz(func(t *testing.T, text string) {
		file, err := vzdump.ParseJobs([]byte(text))
		if err != nil || file.Add(vzdump.NewJob("added", params("all=1 schedule=daily"))) != nil {
			return
		}
		before, after := file.Jobs(), parseJobs(t, string(file.Bytes())).Jobs()
		if len(after) != len(before) || after[len(after)-1].ID != "added" || after[len(after)-1].Err != nil {
			t.Errorf("%+v became %+v", before, after)
		}
	})
}

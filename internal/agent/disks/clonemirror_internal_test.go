package disks

import (
	"slices"
	"testing"
)

func TestAGuestIsSlowedDownOnlyWhenNothingElseKeepsItsCloneFromEnding(t *testing.T) {
	const data = 1 << 30
	copying := cloneJob{Done: 2 * data, Total: 3 * data}
	behind := cloneJob{Done: 4 * data, Total: 5 * data}
	level := cloneJob{Ready: true, Done: 4 * data, Total: 4 * data}
	for name, c := range map[string]struct {
		jobs []cloneJob
		want []int
	}{
		"both make progress":  {[]cloneJob{copying, copying}, nil},
		"the other is slow":   {[]cloneJob{behind, copying}, nil},
		"the other is done":   {[]cloneJob{level, behind}, []int{1}},
		"both are behind":     {[]cloneJob{behind, behind}, []int{0, 1}},
		"both have caught up": {[]cloneJob{level, level}, nil},
	} {
		if got := outrun(c.jobs, []int64{data, data}); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

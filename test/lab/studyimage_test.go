//go:build lab && os

package labtest

import (
	"testing"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

func TestDebianIsTheGuestOfAStudy(t *testing.T) {
	image := testutil.Value(osimage.Debian(t.Context(), osimage.Options{}))(t)
	out := t.TempDir()
	_, argv := labStudy(t, out, "--image", image, "--only", "migration-video,recovery-power-redfish", "--runs", "1")
	if text, code := runStudy(t, "", nil, argv...); code != 0 {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	s := testutil.Value(result.Load(out))(t)
	mustHaveMeasured(t, s, "migration-video", result.DowntimeMS, result.Frames)
	mustHaveMeasured(t, s, "recovery-power-redfish", result.BootS, result.Acknowledged)
}

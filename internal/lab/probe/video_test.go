package probe

import (
	"bytes"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func TestFramesThatAreSkippedOrDamagedAreLost(t *testing.T) {
	for name, c := range map[string]struct {
		numbers      []int
		frames, lost int
	}{
		"in order":             {[]int{3, 4, 5}, 3, 0},
		"the clip repeats":     {[]int{ClipFrames - 1, 0, 1}, 3, 0},
		"skipped":              {[]int{3, 6}, 2, 2},
		"skipped over the end": {[]int{ClipFrames - 2, 1}, 2, 2},
		"damaged":              {[]int{3, -1, -1, 6}, 2, 2},
		"concealed":            {[]int{3, 3, 5}, 2, 1},
	} {
		var frames []Frame
		for _, n := range c.numbers {
			frames = append(frames, Frame{Number: n})
		}
		if got := CountFrames(frames, 0); got.Frames != c.frames || got.Lost != c.lost || got.Stalls != 0 {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestAVideoThatStopsHasAStallUntilTheEnd(t *testing.T) {
	frames := []Frame{{Number: 0}, {At: VideoStall - 1, Number: 1}, {At: 2*VideoStall - 1, Number: 2}}
	if got := CountFrames(frames, 2*VideoStall-1+time.Second); got.Stalls != 2 || got.LongestMS != 1000 {
		t.Errorf("got %+v", got)
	}
}

func TestFFmpegNoticesDatagramsThatAreMissing(t *testing.T) {
	if _, err := exec.LookPath("ffmpeg"); err != nil {
		t.Skip("ffmpeg is not installed: run `make setup-study`")
	}
	clip, numbers, err := encodeClip(t.Context())
	testutil.Must(t, err)
	const packet = 188
	hole := len(clip) / 2 / packet * packet
	cmd, _ := ffmpeg(t.Context(), decodeArgs)
	cmd.Stdin = bytes.NewReader(slices.Concat(clip[:hole], clip[hole+70*packet:]))
	var frames []Frame
	for line := range strings.Lines(string(testutil.Value(cmd.Output())(t))) {
		if sum, ok := checksum(line); ok {
			n, intact := numbers[sum]
			frames = append(frames, Frame{Number: map[bool]int{true: n, false: -1}[intact]})
		}
	}
	// The damage lasts until the next key frame.
	if got := CountFrames(frames, 0); got.Lost == 0 || got.Lost > 50 || got.Frames+got.Lost != ClipFrames {
		t.Errorf("got %+v", got)
	}
}

package qemu

import (
	"bytes"
	"image"
	"image/png"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// The firmware shows 80 × 25 characters of 9 × 16 pixels.
func TestScreenshotHasDisplaySize(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.Display, s.Paused = true, false
	s.Devices = append(s.Devices, Part{KindDevice, Argument{{"driver", "VGA"}, {"id", "vga"}}})
	p := b.start(t, s)
	testutil.Eventually(t, "the screenshot is 720 × 400 pixels", func() bool {
		screenshot, err := p.Screenshot(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		seen, err := png.Decode(bytes.NewReader(screenshot))
		if err != nil {
			t.Fatalf("%d bytes are not a PNG: %v", len(screenshot), err)
		}
		return seen.Bounds() == image.Rect(0, 0, 720, 400)
	})
	if err := p.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitDone(t, p)
	if err := p.Cleanup(); err != nil {
		t.Error(err)
	}
}

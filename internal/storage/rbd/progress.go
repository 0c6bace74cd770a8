package rbd

import (
	"context"
	"regexp"
	"strconv"

	"sauh.dev/sauh/internal/storage"
)

// percentage matches the progress that rbd prints to its standard error: "\rRemoving image: 42% complete...".
var percentage = regexp.MustCompile(`(\d+)% complete`)

// progressParser calls report with each new percentage.
type progressParser struct {
	report func(percent int64)
	last   int64
	// rest is the end of the output, which may be the beginning of a report: rbd writes one in several pieces.
	rest []byte
}

func (p *progressParser) Write(output []byte) (int, error) {
	const longest = len("100% complete")
	text := append(p.rest, output...)
	if all := percentage.FindAllSubmatchIndex(text, -1); len(all) > 0 {
		m := all[len(all)-1]
		if percent, err := strconv.ParseInt(string(text[m[2]:m[3]]), 10, 64); err == nil && percent > p.last {
			p.last = percent
			p.report(min(percent, 100))
		}
		text = text[m[1]:]
	}
	p.rest = text[max(0, len(text)-longest):]
	return len(output), nil
}

// runRBDWithProgress is runRBD for a command whose duration grows with the image, so it times out only if it stalls. It
// reports progress as a fraction of size bytes, unless size is 0.
func (d *Driver) runRBDWithProgress(ctx context.Context, volid string, size int64, args ...string) error {
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error {
		progress := &progressParser{report: func(percent int64) {
			if storage.ResetStallTimeout(ctx); size > 0 {
				storage.Progress(ctx, size*percent/100, size)
			}
		}}
		return d.volumeError(volid, interrupted(ctx, "rbd", storage.RunReporting(ctx, progress, d.argv(args...)...)))
	})
}

package testbed

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/study/journal"
)

// DirtyMiB is the size of the memory area that Dirty rewrites.
const DirtyMiB = 128

// Dirty makes the guest rewrite a part of its memory at a rate; 0 stops that. With random, it is incompressible.
func (b *Testbed) Dirty(ctx context.Context, g *Guest, mibPerSecond int, random bool) error {
	_, err := b.runProbe(ctx, g, "dirty", "--rate", strconv.Itoa(mibPerSecond), "--mib", strconv.Itoa(DirtyMiB),
		"--random="+strconv.FormatBool(random))
	return err
}

// DiskSpeed makes the guest benchmark its disk. That overwrites the records for write verification, so the next
// experiment gets a new guest.
func (b *Testbed) DiskSpeed(ctx context.Context, g *Guest) (s guest.DiskSpeed, err error) {
	g.Discard()
	out, err := b.runProbe(ctx, g, "disk")
	if err == nil {
		err = json.Unmarshal(out, &s)
	}
	return s, err
}

// Video is a stream from a guest that ffmpeg decodes.
type Video struct {
	*prober

	mu     sync.Mutex
	frames []probe.Frame // with times relative to the start of the run
}

// StartVideo returns when the video has played for a second. The caller stops it.
func (b *Testbed) StartVideo(ctx context.Context, g *Guest) (v *Video, err error) {
	v = &Video{}
	v.prober, err = b.startProber(g, func(text []byte) {
		var f probe.Frame
		if json.Unmarshal(text, &f) == nil && f.Kind == probe.KindFrame {
			f.At -= b.Recorder.zero
			v.mu.Lock()
			defer v.mu.Unlock()
			v.frames = append(v.frames, f)
		}
	}, "video")
	if err != nil {
		return nil, err
	}
	err = Await(ctx, "the video", stepTimeout, func(context.Context) error {
		if v.exited() == nil && v.Count(0, b.Now()).Frames < 25 {
			return fmt.Errorf("no frames arrive: allow UDP from port %d of the guest to this machine", guest.VideoPort)
		}
		return nil
	})
	if err = errors.Join(err, v.exited()); err != nil {
		_ = v.stop()
		return nil, err
	}
	return v, nil
}

// Count summarizes a period, beginning with the last intact frame before it.
func (v *Video) Count(from, to time.Duration) probe.VideoSummary {
	v.mu.Lock()
	defer v.mu.Unlock()
	first, end := 0, 0
	for i, f := range v.frames {
		if f.At < from && f.Number >= 0 {
			first = i
		}
		if f.At <= to {
			end = i + 1
		}
	}
	return probe.CountFrames(v.frames[first:max(first, end)], to)
}

// Stop ends the stream.
func (v *Video) Stop() error { return errors.Join(v.exited(), v.stop()) }

// StartStream reads a constant-rate stream over one connection until the returned function is called.
func (b *Testbed) StartStream(g *Guest, bytesPerSecond int) (stop func() journal.Transfer, err error) {
	t := journal.Transfer{Kind: "stream", Guest: g.Name(), Begin: b.Now()}
	p, err := b.startProber(g, nil, "stream", "--rate", strconv.Itoa(bytesPerSecond))
	return func() journal.Transfer {
		t.End = b.Now()
		var sum probe.StreamSummary
		switch err := cmp.Or(p.stop(), p.summary(&sum)); {
		case err != nil:
			t.Reason = err.Error()
		case sum.Broken:
			t.Reason = sum.Reason
		case sum.Wrong > 0:
			t.Reason = fmt.Sprintf("%d chunks are corrupt", sum.Wrong)
		case sum.Chunks == 0:
			t.Reason = "no data received"
		}
		t.Bytes, t.Stall, t.OK = sum.Bytes, fromMS(sum.LongestMS), t.Reason == ""
		return t
	}, err
}

// StartDownloads fetches one file after another and verifies each hash; a rate of 0 is no limit. The returned function
// waits for the current download, unless its context is done, and returns all.
func (b *Testbed) StartDownloads(g *Guest, mib, bytesPerSecond int) (stop func(context.Context) []journal.Transfer) {
	var all []journal.Transfer
	aborted, abort := context.WithCancel(b.backgroundCtx)
	end := b.every(time.Millisecond, func(ctx context.Context) {
		t := b.download(aborted, g, "--mib", strconv.Itoa(mib), "--rate", strconv.Itoa(bytesPerSecond),
			"--seed", strconv.Itoa(len(all)+1))
		if all = append(all, t); !t.OK {
			wait.Sleep(ctx, time.Second)
		}
	})
	return func(ctx context.Context) []journal.Transfer {
		defer abort()
		defer context.AfterFunc(ctx, abort)()
		end()
		return all
	}
}

func (b *Testbed) download(ctx context.Context, g *Guest, args ...string) journal.Transfer {
	t := journal.Transfer{Kind: "download", Guest: g.Name(), Begin: b.Now()}
	var sum probe.DownloadSummary
	p, err := b.startProber(g, nil, "download", args...)
	if err == nil {
		select {
		case <-p.done:
		case <-ctx.Done():
		}
		err = cmp.Or(p.stop(), p.summary(&sum))
	}
	switch {
	case err != nil:
		t.Reason = err.Error()
	case sum.Broken:
		t.Reason = sum.Reason
	case !sum.OK:
		t.Reason = fmt.Sprintf("received %d of %d bytes, with hash %s instead of %s",
			sum.Bytes, sum.Size, sum.SHA256, sum.Expected)
	}
	t.End, t.Bytes, t.Stall, t.OK = b.Now(), sum.Bytes, fromMS(sum.LongestMS), t.Reason == ""
	return t
}

func fromMS(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }

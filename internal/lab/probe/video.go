package probe

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/lab/guest"
)

// KindFrame is a [Frame].
const KindFrame = "frame"

// ClipFrames is the length of the clip, which the guest repeats.
const ClipFrames = 250

// VideoStall is the shortest pause between two frames that counts as a stall: five frame intervals.
const VideoStall = 5 * guest.FrameInterval

// Frame is a picture that ffmpeg has decoded.
type Frame struct {
	Kind string        `json:"kind"`
	At   time.Duration `json:"at_ns"`
	// Number is its position in the clip, or -1 if it differs from every picture of the clip.
	Number int `json:"number"`
}

// VideoSummary is the last line.
type VideoSummary struct {
	Kind   string `json:"kind"`
	Probe  string `json:"probe"`
	Frames int    `json:"frames"` // decoded intact
	// Lost frames were skipped or damaged. More than ClipFrames in a row are undercounted.
	Lost      int     `json:"lost_frames"`
	Stalls    int     `json:"stalls"`
	LongestMS float64 `json:"longest_pause_ms"`
}

// CountFrames summarizes the frames that were decoded until end.
func CountFrames(frames []Frame, end time.Duration) VideoSummary {
	sum := VideoSummary{Kind: KindSummary, Probe: "video"}
	pause := func(d time.Duration) {
		sum.LongestMS = max(sum.LongestMS, milliseconds(d))
		if d >= VideoStall {
			sum.Stalls++
		}
	}
	var last Frame
	for _, f := range frames {
		if f.Number < 0 {
			continue
		}
		if sum.Frames > 0 {
			if f.Number == last.Number { // the decoder concealed a loss with the previous picture
				continue
			}
			sum.Lost += (f.Number - last.Number - 1 + ClipFrames) % ClipFrames
			pause(f.At - last.At)
		}
		sum.Frames, last = sum.Frames+1, f
	}
	if sum.Frames > 0 {
		pause(end - last.At)
	}
	return sum
}

// Video makes the guest stream a clip over UDP, decodes it with ffmpeg, and compares each picture with the original.
type Video struct {
	target string
	rec    *recorder
}

// NewVideo prepares a probe that writes its lines to out, which may be nil.
func NewVideo(target string, out io.Writer) *Video {
	target = address(target, guest.HTTPPort)
	return &Video{target: target, rec: newRecorder(out, "video", target)}
}

func ffmpeg(ctx context.Context, args string) (*exec.Cmd, *bytes.Buffer) {
	cmd := exec.CommandContext(ctx, "ffmpeg", strings.Fields("-nostdin -v error "+args)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	return cmd, &stderr
}

// decodeArgs print a checksum of each picture as soon as it is decoded.
const decodeArgs = "-threads 1 -probesize 32768 -analyzeduration 1 -f mpegts -i pipe:0 " +
	"-vsync passthrough -flush_packets 1 -f framecrc pipe:1"

// checksum returns the last field of a line of ffmpeg's framecrc format.
func checksum(line string) (string, bool) {
	at := strings.LastIndex(line, "0x")
	if at < 0 || strings.HasPrefix(line, "#") {
		return "", false
	}
	return strings.TrimSpace(line[at:]), true
}

// encodeClip returns a moving test pattern in H.264, and the position of each picture by its checksum.
func encodeClip(ctx context.Context) (clip []byte, numbers map[string]int, err error) {
	cmd, stderr := ffmpeg(ctx, fmt.Sprintf("-f lavfi -i testsrc2=size=640x360:rate=25 -frames:v %d -c:v libx264 "+
		"-preset ultrafast -tune zerolatency -g 25 -b:v 1M -f mpegts pipe:1", ClipFrames))
	if clip, err = cmd.Output(); err != nil {
		return nil, nil, fmt.Errorf("encode the clip, which requires ffmpeg with libx264: %w: %s", err, stderr)
	}
	cmd, stderr = ffmpeg(ctx, decodeArgs)
	cmd.Stdin = bytes.NewReader(clip)
	out, err := cmd.Output()
	if err != nil {
		return nil, nil, fmt.Errorf("decode the clip: %w: %s", err, stderr)
	}
	numbers, count := map[string]int{}, 0
	for line := range strings.Lines(string(out)) {
		if sum, ok := checksum(line); ok {
			numbers[sum], count = count, count+1
		}
	}
	if len(numbers) != ClipFrames {
		return nil, nil, fmt.Errorf("the clip has %d distinct pictures instead of %d", len(numbers), ClipFrames)
	}
	return clip, numbers, nil
}

// Run plays the video until ctx is done.
func (v *Video) Run(ctx context.Context) (VideoSummary, error) {
	clip, numbers, err := encodeClip(ctx)
	if err != nil {
		return VideoSummary{}, err
	}
	uploaded, err := request(ctx, http.MethodPut, v.target, "/video", bytes.NewReader(clip))
	if err != nil {
		return VideoSummary{}, err
	}
	_ = uploaded.Close()
	conn, err := net.ListenUDP("udp4", nil)
	if err != nil {
		return VideoSummary{}, fmt.Errorf("listen for the video: %w", err)
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetReadBuffer(4 << 20) // limited by the kernel; a full buffer would count as frames that the guest lost
	host, _, _ := net.SplitHostPort(v.target)
	if source, err := net.ResolveUDPAddr("udp4", address(host, guest.VideoPort)); err == nil {
		_, _ = conn.WriteToUDP(nil, source) // lets the stream pass a stateful firewall
	}
	playing, err := get(ctx, v.target, fmt.Sprintf("/video?port=%d", conn.LocalAddr().(*net.UDPAddr).Port))
	if err != nil {
		return VideoSummary{}, err
	}
	defer playing.Close()
	frames, err := v.decode(ctx, conn, numbers)
	if err != nil {
		return VideoSummary{}, err
	}
	sum := CountFrames(frames, Now())
	v.rec.line(sum)
	return sum, v.rec.Err()
}

// decode feeds the datagrams to ffmpeg and records its pictures until ctx is done.
func (v *Video) decode(ctx context.Context, conn *net.UDPConn, numbers map[string]int) ([]Frame, error) {
	cmd, stderr := ffmpeg(ctx, decodeArgs)
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start ffmpeg: %w", err)
	}
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = io.Copy(in, struct{ io.Reader }{conn}) }) // ends with ffmpeg or the connection
	var frames []Frame
	for lines := bufio.NewScanner(out); lines.Scan() && ctx.Err() == nil; {
		if sum, ok := checksum(lines.Text()); ok {
			f := Frame{Kind: KindFrame, At: Now(), Number: -1}
			if n, intact := numbers[sum]; intact {
				f.Number = n
			}
			frames = append(frames, f)
			v.rec.line(f)
		}
	}
	err := cmd.Wait()
	_ = conn.Close()
	wg.Wait()
	if ctx.Err() == nil {
		return nil, errors.Join(fmt.Errorf("ffmpeg exited early: %s", stderr), err)
	}
	return frames, nil
}

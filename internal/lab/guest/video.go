package guest

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"
)

// FrameInterval is the time between two frames of the video: 25 frames per second.
const FrameInterval = 40 * time.Millisecond

const (
	maxClip = 16 << 20
	// An MPEG transport stream consists of packets of 188 bytes, and IPTV sends seven in each datagram.
	tsPacket   = 188
	tsDatagram = 7 * tsPacket
	tsSync     = 0x47
	// videoPID is the packet identifier that ffmpeg gives to the first stream.
	videoPID = 0x100
)

// splitFrames cuts an MPEG transport stream before each packet that starts a video frame.
func splitFrames(clip []byte) ([][]byte, error) {
	var frames [][]byte
	begin, started := 0, false
	for at := 0; at < len(clip); at += tsPacket {
		if len(clip)-at < tsPacket || clip[at] != tsSync {
			return nil, fmt.Errorf("the clip is not an MPEG transport stream: no packet at byte %d", at)
		}
		startsUnit, pid := clip[at+1]&0x40 != 0, int(clip[at+1]&0x1f)<<8|int(clip[at+2])
		if !startsUnit || pid != videoPID {
			continue
		}
		if started {
			frames, begin = append(frames, clip[begin:at]), at
		}
		started = true
	}
	if !started {
		return nil, fmt.Errorf("the clip has no video stream with PID %#x", videoPID)
	}
	return append(frames, clip[begin:]), nil
}

// putVideo stores the clip that video sends.
func (g *Guest) putVideo(w http.ResponseWriter, r *http.Request) {
	clip, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxClip))
	var frames [][]byte
	if err == nil {
		frames, err = splitFrames(clip)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	g.clip.Store(&frames)
}

// video sends the clip in a loop, in real time and over UDP, to a port of the client for as long as the request stays
// open. Nothing is retransmitted.
func (g *Guest) video(w http.ResponseWriter, r *http.Request) {
	frames := g.clip.Load()
	port, err := intParam(r.URL.Query(), "port", 0, 1, 65535)
	client, addrErr := netip.ParseAddrPort(r.RemoteAddr)
	if frames == nil || err != nil || port == 0 || addrErr != nil {
		http.Error(w, "upload a clip with PUT /video, then request /video?port=UDP_PORT", http.StatusBadRequest)
		return
	}
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: g.videoPort})
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	defer func() { _ = conn.Close() }()
	if http.NewResponseController(w).Flush() != nil {
		return
	}
	to, start := netip.AddrPortFrom(client.Addr().Unmap(), uint16(port)), time.Now()
	for n := 0; waitUntil(r, start.Add(time.Duration(n)*FrameInterval)); n++ {
		for datagram := range slices.Chunk((*frames)[n%len(*frames)], tsDatagram) {
			_, _ = conn.WriteToUDPAddrPort(datagram, to) // the client counts what is missing
		}
	}
}

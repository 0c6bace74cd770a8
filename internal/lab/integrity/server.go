package integrity

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"net/http"
	"strconv"
	"sync"
)

// Server executes the workload's requests in the guest.
type Server struct {
	// Boot must differ after each restart of the guest.
	Boot string

	mu     sync.RWMutex // held for reading during a request
	fences int
}

// ServeHTTP takes over the connection until the client closes it.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	size, err := strconv.ParseInt(r.FormValue("size"), 10, 64)
	if err != nil || size <= 0 {
		http.Error(w, "size must be a positive number of bytes", http.StatusBadRequest)
		return
	}
	dev, err := openDevice(r.FormValue("device"), size)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	defer dev.close()
	conn, stream, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer conn.Close()
	s.serve(stream, dev)
}

func (s *Server) serve(stream *bufio.ReadWriter, dev *device) {
	s.mu.RLock()
	fences := s.fences
	s.mu.RUnlock()
	fmt.Fprintf(stream, "HTTP/1.1 101 Switching Protocols\r\n%s: %s\r\n\r\n", bootHeader, s.Boot)
	for stream.Reader.Buffered() > 0 || stream.Flush() == nil {
		var r request
		if binary.Read(stream, binary.LittleEndian, &r) != nil {
			return
		}
		if r.Verb == verbFence {
			s.mu.Lock()
			s.fences++
			fences = s.fences
			s.mu.Unlock()
		}
		s.mu.RLock()
		if fences != s.fences {
			s.mu.RUnlock()
			return
		}
		before, err := dev.execute(r)
		s.mu.RUnlock()
		_, _ = stream.Write(response(before, err)) // Flush reports the error
	}
}

func response(contents []content, err error) []byte {
	if err != nil {
		return append(binary.LittleEndian.AppendUint32(nil, uint32(len(err.Error()))), err.Error()...)
	}
	out := make([]byte, 4, 4+headerSize*len(contents))
	for _, c := range contents {
		out = c.appendTo(out)
	}
	return out
}

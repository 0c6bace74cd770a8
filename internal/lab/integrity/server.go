package integrity

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync"
)

// Server executes the workload's requests in the guest.
type Server struct {
	// Boot must differ after each restart of the guest.
	Boot string

	mu    sync.RWMutex      // held for reading during a request
	conns map[net.Conn]bool // the connections opened since the last call of fence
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
	s.serve(conn, stream, dev)
}

func (s *Server) serve(conn net.Conn, stream *bufio.ReadWriter, dev *device) {
	s.mu.Lock()
	if s.conns == nil {
		s.conns = map[net.Conn]bool{}
	}
	s.conns[conn] = true
	s.mu.Unlock()
	fmt.Fprintf(stream, "HTTP/1.1 101 Switching Protocols\r\n%s: %s\r\n\r\n", bootHeader, s.Boot)
	for stream.Reader.Buffered() > 0 || stream.Flush() == nil {
		var r request
		if binary.Read(stream, binary.LittleEndian, &r) != nil {
			return
		}
		if r.Verb == verbFence {
			s.fence(conn)
		}
		s.mu.RLock()
		if !s.conns[conn] {
			s.mu.RUnlock()
			return
		}
		before, err := dev.execute(r)
		s.mu.RUnlock()
		_, _ = stream.Write(response(before, err)) // Flush reports the error
	}
}

// Disconnect waits for the running requests and closes all connections.
func (s *Server) Disconnect() { s.fence(nil) }

// fence waits for the running requests and closes all connections but keep. After a rollback to a snapshot with memory,
// those have no client any more, and would keep the disk open.
func (s *Server) fence(keep net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.conns {
		if conn != keep {
			_ = conn.Close()
			delete(s.conns, conn)
		}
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

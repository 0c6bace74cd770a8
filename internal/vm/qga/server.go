package qga

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
)

// maxRequest bounds a request in bytes. The real guest agent allows 64 MiB, but this server is not used to write files.
const maxRequest = 4 << 20

// Handler executes one command. A nil result is sent as an empty object. An *Error is sent unchanged, ErrNoResponse
// suppresses the response, and any other error is sent as a GenericError.
type Handler func(args json.RawMessage) (any, error)

// ErrNoResponse is returned by the handler of a command that has no success response.
var ErrNoResponse = errors.New("no response")

// Server is the guest side. It implements guest-sync, guest-sync-delimited, guest-ping and guest-info, and passes other
// commands to Handlers.
type Server struct {
	Version  string
	Handlers map[string]Handler
}

// Serve handles requests from rw until EOF, for which it returns nil, or until an error. It keeps no partial input
// between calls.
func (s *Server) Serve(rw io.ReadWriter) error {
	in := bufio.NewReader(rw)
	var line []byte
	for {
		part, err := in.ReadSlice('\n')
		// The host's delimiter discards any partial request before it.
		if i := bytes.LastIndexByte(part, delimiter); i >= 0 {
			line, part = line[:0], part[i+1:]
		}
		line = append(line, part...)
		switch {
		case errors.Is(err, bufio.ErrBufferFull) && len(line) <= maxRequest:
			continue
		case errors.Is(err, bufio.ErrBufferFull):
			return fmt.Errorf("a request is longer than %d bytes", maxRequest)
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
		if response := s.respond(line); response != nil {
			if _, err := rw.Write(response); err != nil {
				return err
			}
		}
		line = line[:0]
	}
}

// respond returns the response line for a request, or nil if there is none.
func (s *Server) respond(line []byte) []byte {
	if line = bytes.TrimSpace(line); len(line) == 0 {
		return nil
	}
	var r struct {
		Execute   string          `json:"execute"`
		Arguments json.RawMessage `json:"arguments"`
	}
	if err := json.Unmarshal(line, &r); err != nil {
		return encode(nil, &Error{"GenericError", "Invalid JSON syntax"})
	}
	value, err := s.execute(r.Execute, r.Arguments)
	if errors.Is(err, ErrNoResponse) {
		return nil
	}
	response := encode(value, err)
	if r.Execute == "guest-sync-delimited" {
		response = append([]byte{delimiter}, response...)
	}
	return response
}

func (s *Server) execute(command string, args json.RawMessage) (any, error) {
	if h := s.Handlers[command]; h != nil {
		return h(args)
	}
	switch command {
	case "guest-sync", "guest-sync-delimited":
		var a struct {
			ID *int64 `json:"id"`
		}
		if err := json.Unmarshal(args, &a); err != nil || a.ID == nil {
			return nil, &Error{"GenericError", "Parameter 'id' is missing"}
		}
		return *a.ID, nil
	case "guest-ping":
		return nil, nil
	case "guest-info":
		return s.info(), nil
	}
	return nil, &Error{"CommandNotFound", "The command " + command + " has not been found"}
}

func (s *Server) info() Info {
	names := []string{"guest-sync", "guest-sync-delimited", "guest-ping", "guest-info"}
	for name := range s.Handlers {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	i := Info{Version: s.Version}
	for _, name := range names {
		i.Commands = append(i.Commands, Command{name, true, name != "guest-shutdown"})
	}
	return i
}

func encode(value any, err error) []byte {
	m := map[string]any{"return": value}
	var e *Error
	switch {
	case errors.As(err, &e):
		m = map[string]any{"error": e}
	case err != nil:
		m = map[string]any{"error": &Error{"GenericError", err.Error()}}
	case value == nil:
		m["return"] = struct{}{}
	}
	line, err := json.Marshal(m)
	if err != nil {
		line, _ = json.Marshal(map[string]any{"error": &Error{"GenericError", err.Error()}})
	}
	return append(line, '\n')
}

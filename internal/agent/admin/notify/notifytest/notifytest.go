// Package notifytest has an SMTP server and a webhook receiver for tests, which record what they receive.
package notifytest

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/base64"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/http"
	"net/mail"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"testing"
)

// Mail is a message that the server accepted.
type Mail struct {
	From string
	To   []string
	// Encrypted and User describe the session.
	Encrypted     bool
	User          string
	Header        mail.Header
	Subject, Body string // decoded
}

// SMTP is a mail server. Set its fields before Serve.
type SMTP struct {
	// TLS, if set, is offered through STARTTLS, or used from the start with Implicit.
	TLS      *tls.Config
	Implicit bool
	// Mechanism is PLAIN or LOGIN if the server requires User and Password.
	Mechanism, User, Password string
	// Refuse has the replies to recipients that are not accepted.
	Refuse map[string]string

	mu    sync.Mutex
	mails []Mail
}

// Mails returns the accepted messages.
func (s *SMTP) Mails() []Mail {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.mails)
}

// Serve accepts connections until the test ends.
func (s *SMTP) Serve(t testing.TB, l net.Listener) {
	Accept(t, l, func(conn net.Conn) {
		if s.Implicit {
			conn = tls.Server(conn, s.TLS)
		}
		c := &session{SMTP: s, conn: conn, text: textproto.NewConn(conn), mail: Mail{Encrypted: s.Implicit}}
		for reply := "220 test"; c.text.PrintfLine("%s", reply) == nil; {
			line, err := c.text.ReadLine()
			if err != nil {
				return
			}
			reply = c.handle(line)
		}
	})
}

// Accept calls handle for each connection, and closes all of them when the test ends.
func Accept(t testing.TB, l net.Listener, handle func(net.Conn)) {
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			wg.Go(func() { handle(conn); conn.Close() })
		}
	})
	t.Cleanup(func() { l.Close(); wg.Wait() })
}

type session struct {
	*SMTP
	conn net.Conn
	text *textproto.Conn
	mail Mail
}

func (c *session) handle(line string) (reply string) {
	verb, argument, _ := strings.Cut(line, " ")
	_, address, _ := strings.Cut(argument, "<")
	address, _, _ = strings.Cut(address, ">")
	switch verb {
	case "EHLO":
		reply = "250-test\r\n"
		if c.TLS != nil && !c.mail.Encrypted {
			reply += "250-STARTTLS\r\n"
		}
		if c.Mechanism != "" {
			reply += "250-AUTH " + c.Mechanism + "\r\n"
		}
		return reply + "250 HELP"
	case "STARTTLS":
		_ = c.text.PrintfLine("220 ready") // the next read fails too
		c.text, c.mail.Encrypted = textproto.NewConn(tls.Server(c.conn, c.TLS)), true
		line, _ := c.text.ReadLine()
		return c.handle(line)
	case "AUTH":
		return c.authenticate(argument)
	case "MAIL":
		if c.Mechanism != "" && c.mail.User == "" {
			return "530 authentication required"
		}
		c.mail.From = address
	case "RCPT":
		if reply := c.Refuse[address]; reply != "" {
			return reply
		}
		c.mail.To = append(c.mail.To, address)
	case "DATA":
		if err := c.receive(); err != nil {
			return "554 " + err.Error()
		}
	case "QUIT":
		return "221 bye"
	default:
		return "500 unknown command"
	}
	return "250 ok"
}

func (c *session) authenticate(argument string) (reply string) {
	decode := func(text string) string {
		plain, _ := base64.StdEncoding.DecodeString(text) // invalid text matches no password
		return string(plain)
	}
	ask := func(prompt string) string {
		_ = c.text.PrintfLine("334 %s", base64.StdEncoding.EncodeToString([]byte(prompt)))
		line, _ := c.text.ReadLine()
		return decode(line)
	}
	mechanism, initial, _ := strings.Cut(argument, " ")
	credentials := decode(initial)
	if mechanism == "LOGIN" {
		credentials = "\x00" + ask("Username:") + "\x00" + ask("Password:")
	}
	if mechanism != c.Mechanism || credentials != "\x00"+c.User+"\x00"+c.Password {
		// A careless server, which quotes the password.
		return "535 wrong credentials: " + strings.ReplaceAll(credentials, "\x00", " ") + " " + initial
	}
	c.mail.User = c.User
	return "235 ok"
}

func (c *session) receive() error {
	if err := c.text.PrintfLine("354 go ahead"); err != nil {
		return err
	}
	data, err := c.text.ReadDotBytes()
	if err != nil {
		return err
	}
	message, err := mail.ReadMessage(bufio.NewReader(bytes.NewReader(data)))
	if err != nil {
		return err
	}
	body, err := io.ReadAll(quotedprintable.NewReader(message.Body))
	if err != nil {
		return err
	}
	c.mail.Header, c.mail.Body = message.Header, string(body)
	if c.mail.Subject, err = new(mime.WordDecoder).DecodeHeader(message.Header.Get("Subject")); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mails = append(c.mails, c.mail)
	return nil
}

// Request is a request that a [Webhook] accepted.
type Request struct {
	Method, URI, Body string
	Header            http.Header
}

// Webhook is an HTTP handler.
type Webhook struct {
	mu       sync.Mutex
	refuse   func(Request) int
	requests []Request
}

// Refuse sets a function that returns the status with which to refuse a request, or 0. nil accepts all.
func (h *Webhook) Refuse(status func(Request) int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refuse = status
}

// Requests returns the accepted requests.
func (h *Webhook) Requests() []Request {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.requests)
}

func (h *Webhook) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body) // the test notices a short one
	request := Request{Method: r.Method, URI: r.RequestURI, Body: string(body), Header: r.Header}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.refuse != nil {
		if status := h.refuse(request); status != 0 {
			w.Header().Set("Location", "/moved")
			w.WriteHeader(status)
			return
		}
	}
	h.requests = append(h.requests, request)
}

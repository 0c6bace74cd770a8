package notify

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/mail"
	"net/smtp"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"time"

	core "sauh.dev/sauh/internal/core/notify"
)

// sendMail sends to the recipients that the server accepts, and reports the others as an error.
func (s *Service) sendMail(ctx context.Context, target core.Entry, n core.Notification) Result {
	settings, err := target.SMTP()
	if err != nil {
		return failed(err)
	}
	recipients, problems := s.recipients(settings.Mail)
	if len(recipients) == 0 {
		return Result{Error: strings.Join(problems, "; ")}
	}
	c, err := s.connect(ctx, settings)
	if err != nil {
		return failed(err)
	}
	if err := c.Mail(settings.From); err != nil {
		return failed(fmt.Errorf("sender %s: %w", settings.From, err))
	}
	accepted := false
	for _, to := range recipients {
		switch err := c.Rcpt(to); {
		case err == nil:
			accepted = true
		case isPermanent(err):
			problems = append(problems, fmt.Sprintf("recipient %s: %v", to, err))
		default: // retry for all, because the queue does not track recipients
			return failed(fmt.Errorf("recipient %s: %w", to, err))
		}
	}
	if !accepted {
		return Result{Error: strings.Join(problems, "; ")}
	}
	w, err := c.Data()
	if err == nil {
		_, err = w.Write(compose(settings.Mail, recipients, n))
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		return Result{Rejected: isPermanent(err), Error: "send the message: " + err.Error()}
	}
	_ = c.Quit() // the server has accepted the message
	return Result{Sent: true, Error: strings.Join(problems, "; ")}
}

func isPermanent(err error) bool {
	reply, ok := errors.AsType[*textproto.Error](err)
	return ok && reply.Code/100 == 5
}

func (s *Service) recipients(settings core.Mail) (addresses, problems []string) {
	addresses = slices.Clone(settings.To)
	for _, id := range settings.Users {
		db, err := s.Users()
		if err != nil {
			return addresses, []string{err.Error()}
		}
		switch user := db.Users[id]; {
		case user == nil:
			problems = append(problems, "user "+id+" does not exist; remove it from mailto-user")
		case !core.IsAddress(user.Email):
			problems = append(problems, fmt.Sprintf(
				"user %s has no valid email address; set one with 'sauh user set %s --email ADDRESS'", id, id))
		case !slices.Contains(addresses, user.Email):
			addresses = append(addresses, user.Email)
		}
	}
	return addresses, problems
}

// maxReplies limits what a server can make the agent read in one session.
const maxReplies = 1 << 20

type limitedConn struct {
	net.Conn
	limited io.Reader
}

func (c limitedConn) Read(p []byte) (int, error) { return c.limited.Read(p) }

// connect returns a session that is encrypted and authenticated as configured. It ends with ctx.
func (s *Service) connect(ctx context.Context, settings core.SMTP) (*smtp.Client, error) {
	conn, err := dial(ctx, new(net.Dialer), net.JoinHostPort(settings.Server, strconv.Itoa(settings.Port)))
	if err != nil {
		return nil, err
	}
	conn = limitedConn{conn, io.LimitReader(conn, maxReplies)}
	config := &tls.Config{ServerName: settings.Server, RootCAs: s.RootCAs}
	if settings.Mode == core.ModeTLS {
		conn = tls.Client(conn, config)
	}
	c, err := smtp.NewClient(conn, settings.Server)
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		return nil, fmt.Errorf("the server does not use TLS on port %d; set the mode to starttls", settings.Port)
	}
	if err == nil {
		err = c.Hello(s.Node)
	}
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	if settings.Mode == core.ModeStartTLS {
		if offered, _ := c.Extension("STARTTLS"); !offered {
			return nil, errors.New("the server does not offer STARTTLS; check the port and the mode")
		}
		if err := c.StartTLS(config); err != nil {
			return nil, fmt.Errorf("STARTTLS: %w", err)
		}
	}
	if settings.Username != "" {
		if err := c.Auth(&passwordAuth{user: settings.Username, password: settings.Password}); err != nil {
			return nil, fmt.Errorf("log in as %s: %w", settings.Username, err)
		}
	}
	return c, nil
}

// passwordAuth implements the mechanisms PLAIN and LOGIN. The standard library lacks LOGIN, which some large providers
// require, and refuses PLAIN in the mode "insecure".
type passwordAuth struct {
	user, password string
	answers        []string
}

func (a *passwordAuth) Start(server *smtp.ServerInfo) (string, []byte, error) {
	switch {
	case slices.Contains(server.Auth, "PLAIN"):
		return "PLAIN", []byte("\x00" + a.user + "\x00" + a.password), nil
	case slices.Contains(server.Auth, "LOGIN"):
		a.answers = []string{a.user, a.password}
		return "LOGIN", nil, nil
	}
	return "", nil, errors.New("the server offers neither PLAIN nor LOGIN authentication; check the port and the mode")
}

func (a *passwordAuth) Next(_ []byte, more bool) ([]byte, error) {
	if !more {
		return nil, nil
	}
	if len(a.answers) == 0 {
		return nil, errors.New("unexpected challenge from the server")
	}
	answer := a.answers[0]
	a.answers = a.answers[1:]
	return []byte(answer), nil
}

// compose returns an email in plain text, and also in HTML if the notification has that.
func compose(settings core.Mail, recipients []string, n core.Notification) []byte {
	_, domain, _ := strings.Cut(settings.From, "@")
	subject := mime.QEncoding.Encode("utf-8", core.OneLine(n.Title))
	var b bytes.Buffer
	for _, header := range []string{
		"From: " + (&mail.Address{Name: settings.Author, Address: settings.From}).String(),
		"To: " + strings.Join(recipients, ",\r\n "),
		"Subject: " + strings.ReplaceAll(subject, "?= =?", "?=\r\n =?"),
		"Date: " + time.Unix(n.Time, 0).Format(time.RFC1123Z),
		"Message-ID: <" + core.OneLine(n.ID) + "@" + domain + ">",
		"Auto-Submitted: auto-generated",
		"MIME-Version: 1.0",
	} {
		b.WriteString(header + "\r\n")
	}
	if n.HTML == "" {
		writePart(&b, "text/plain", n.Message)
		return b.Bytes()
	}
	const boundary = "=_part" // quoted-printable text never contains "=_"
	b.WriteString(`Content-Type: multipart/alternative; boundary="` + boundary + "\"\r\n")
	for _, part := range [][2]string{{"text/plain", n.Message}, {"text/html", n.HTML}} {
		b.WriteString("\r\n--" + boundary + "\r\n")
		writePart(&b, part[0], part[1])
	}
	b.WriteString("\r\n--" + boundary + "--\r\n")
	return b.Bytes()
}

func writePart(b *bytes.Buffer, contentType, text string) {
	b.WriteString("Content-Type: " + contentType + "; charset=utf-8\r\n")
	b.WriteString("Content-Transfer-Encoding: quoted-printable\r\n\r\n")
	body := quotedprintable.NewWriter(b)
	_, _ = body.Write([]byte(text + "\n")) // a buffer never fails
	_ = body.Close()
}

package ipmi

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"time"

	"sauh.dev/sauh/internal/core/fence"
)

// Errors that a caller can test for.
var (
	// ErrAuth means that the user, password or privilege level is wrong.
	ErrAuth = errors.New("the BMC rejected the user name or password")
	// ErrProtocol means that a response violates the IPMI specification.
	ErrProtocol = errors.New("invalid IPMI 2.0 response from the BMC")
)

// Cipher suites of the specification's table 22-20 that authenticate and encrypt.
const (
	CipherSHA1   = 3  // every BMC has it
	CipherSHA256 = 17 // preferred
)

// Config specifies how to reach a BMC.
type Config struct {
	// Address is host:port; the port of IPMI is 623.
	Address        string
	User, Password string
	// Cipher is CipherSHA256 or CipherSHA1; 0 tries them in this order.
	Cipher int
	// Resend is the initial retransmission timeout. It doubles after each session that times out. 0 means 400 ms.
	Resend time.Duration
	// Now is the clock that timestamps readings.
	Now func() time.Duration
}

// Client reads and changes a machine's power state through its BMC. It keeps no session between calls. Every call
// honors its context.
type Client struct{ cfg Config }

// New returns a client without contacting the BMC.
func New(cfg Config) *Client {
	if cfg.Resend == 0 {
		cfg.Resend = 400 * time.Millisecond
	}
	return &Client{cfg: cfg}
}

// Commands, as network function and number.
const (
	netFnChassis = 0x00
	netFnApp     = 0x06

	cmdChassisStatus  = 0x01
	cmdChassisControl = 0x02
	cmdSystemGUID     = 0x37
	cmdPrivilege      = 0x3b
	cmdCloseSession   = 0x3c

	powerDown        = 0x00
	powerUp          = 0x01
	privilegeUser    = 0x02
	privilegeOperate = 0x03
)

// Status reads the system GUID and then the power state, in one session. The reading starts when the power state
// request is sent.
func (c *Client) Status(ctx context.Context) (fence.Reading, error) {
	var r fence.Reading
	err := c.session(ctx, privilegeUser, func(s *session) error {
		guid, err := s.guid()
		if err != nil {
			return err
		}
		r.UUID = guid
		r.Asked = c.cfg.Now()
		r.Power, err = s.power()
		r.Answered = c.cfg.Now()
		return err
	})
	if err != nil {
		return fence.Reading{}, fmt.Errorf("query BMC %s: %w", c.cfg.Address, err)
	}
	return r, nil
}

// PowerOff reads the GUID, passes it to identify, and sends the power-off command in the same session if that returns
// nil. The machine may still be running when it returns; use Status to check. It is idempotent.
func (c *Client) PowerOff(ctx context.Context, identify func(uuid string) error) error {
	if err := c.setPower(ctx, identify, powerDown); err != nil {
		return fmt.Errorf("power off through BMC %s: %w", c.cfg.Address, err)
	}
	return nil
}

// PowerOn is the counterpart of PowerOff. Fencing never uses it.
func (c *Client) PowerOn(ctx context.Context, identify func(uuid string) error) error {
	if err := c.setPower(ctx, identify, powerUp); err != nil {
		return fmt.Errorf("power on through BMC %s: %w", c.cfg.Address, err)
	}
	return nil
}

func (c *Client) setPower(ctx context.Context, identify func(uuid string) error, control byte) error {
	return c.session(ctx, privilegeOperate, func(s *session) error {
		guid, err := s.guid()
		if err == nil {
			err = identify(guid)
		}
		if err != nil {
			return err
		}
		_, err = s.command(netFnChassis, cmdChassisControl, control)
		var code CompletionError
		if errors.As(err, &code) && code == 0xd5 { // not supported in present state: there is nothing to do
			return nil
		}
		return err
	})
}

// CompletionError is a command's completion code other than 0.
type CompletionError byte

// Error names the code.
func (e CompletionError) Error() string { return fmt.Sprintf("completion code %#02x", byte(e)) }

// session opens a session, raises it to privilege, runs f and closes it. If the BMC stops responding, f may run again
// in a new session.
func (c *Client) session(ctx context.Context, privilege byte, f func(*session) error) error {
	ciphers := []int{c.cfg.Cipher}
	if c.cfg.Cipher == 0 {
		ciphers = []int{CipherSHA256, CipherSHA1}
	}
	// Some BMCs do not respond when offered a cipher suite that they lack, so the suites without any response are tried
	// in turn. An attacker who forces the weaker suite by dropping packets gains no more than by forging a refusal,
	// which is not authenticated either: with each suite, the BMC must first prove that it knows the password.
	var failed []error
	for resend := c.cfg.Resend; len(ciphers) > 0; resend *= 2 {
		var retry []int
		for _, id := range ciphers {
			err := c.trySuite(ctx, id, privilege, resend, f)
			if errors.Is(err, errCipher) {
				failed = append(failed, err)
				continue
			}
			if !errors.Is(err, errNoResponse) {
				return err
			}
			if !errors.Is(err, errNoSession) { // the BMC has this suite
				retry = []int{id}
				break
			}
			retry = append(retry, id)
		}
		ciphers = retry
	}
	return errors.Join(failed...)
}

// trySuite runs one session with one cipher suite. errCipher means that the BMC lacks the suite and f was not called.
// errNoResponse means that the caller may retry.
func (c *Client) trySuite(
	ctx context.Context, cipher int, privilege byte, resend time.Duration, f func(*session) error,
) error {
	suite, err := suiteOf(cipher)
	if err != nil {
		return err
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "udp", c.cfg.Address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	// Interrupt a pending read when ctx is done.
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()
	s := &session{ctx: ctx, conn: conn, resend: resend, suite: suite}
	if err := s.open(c.cfg.User, c.cfg.Password, privilege); err != nil {
		return wrapTimeout(ctx, err)
	}
	defer s.close()
	_, err = s.command(netFnApp, cmdPrivilege, privilege)
	if _, refused := errors.AsType[CompletionError](err); refused && privilege == privilegeUser {
		err = nil // a session starts at this level
	}
	if err == nil {
		err = f(s)
	}
	return wrapTimeout(ctx, err)
}

// wrapTimeout replaces an error that occurred after ctx was done with the context's cause.
func wrapTimeout(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("timed out waiting for a response: %w", context.Cause(ctx))
	}
	return err
}

// guid returns the system GUID with its bytes in wire order, or "" if the BMC has none.
func (s *session) guid() (string, error) {
	b, err := s.command(netFnApp, cmdSystemGUID)
	if _, ok := errors.AsType[CompletionError](err); ok {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	if len(b) != 16 {
		return "", fmt.Errorf("%w: GUID is %d bytes long", ErrProtocol, len(b))
	}
	return fmt.Sprintf("%s-%s-%s-%s-%s", hex.EncodeToString(b[:4]), hex.EncodeToString(b[4:6]),
		hex.EncodeToString(b[6:8]), hex.EncodeToString(b[8:10]), hex.EncodeToString(b[10:])), nil
}

// power reads the chassis status. Bit 0 of the first byte is set if the system has power.
func (s *session) power() (fence.PowerState, error) {
	b, err := s.command(netFnChassis, cmdChassisStatus)
	if err != nil {
		return fence.Unknown, err
	}
	if len(b) < 3 {
		return fence.Unknown, fmt.Errorf("%w: chassis status is %d bytes long", ErrProtocol, len(b))
	}
	if b[0]&1 == 1 {
		return fence.On, nil
	}
	return fence.Off, nil
}

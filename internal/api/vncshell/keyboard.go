package vncshell

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// X11 keysyms, which RFB uses for keys (RFC 6143, section 7.5.4).
const (
	keyEuro      = 0x20ac
	keyLeftTab   = 0xfe20
	keyBackspace = 0xff08
	keyTab       = 0xff09
	keyReturn    = 0xff0d
	keyEscape    = 0xff1b
	keyHome      = 0xff50 // followed by Left, Up, Right, Down, Page Up, Page Down and End
	keyPageUp    = 0xff55
	keyPageDown  = 0xff56
	keyEnd       = 0xff57
	keyInsert    = 0xff63
	keyDelete    = 0xffff

	keypadBase     = 0xff80 // plus the character, for Enter, digits and operators
	keypadEnter    = 0xff8d
	keypadHome     = 0xff95 // in the same order as keyHome
	keypadEnd      = 0xff9c
	keypadInsert   = 0xff9e
	keypadDelete   = 0xff9f
	keypadMultiply = 0xffaa
	keypad9        = 0xffb9
	keypadEqual    = 0xffbd

	keyF1  = 0xffbe
	keyF5  = 0xffc2
	keyF12 = 0xffc9

	keyShift   = 0xffe1 // the left key; the right one follows it
	keyControl = 0xffe3
	keyMeta    = 0xffe7
	keyAlt     = 0xffe9

	keyUnicode = 0x01000000 // plus the code point
)

// keyboard turns key events into what an xterm sends.
type keyboard struct {
	held [keyAlt + 2 - keyShift]bool // the modifier keys, from keyShift
}

func (k *keyboard) holds(modifier uint32) bool {
	return k.held[modifier-keyShift] || k.held[modifier-keyShift+1]
}

func (k *keyboard) alt() bool { return k.holds(keyAlt) || k.holds(keyMeta) }

// event returns the input for a key event, which may be none. application selects the mode of the cursor keys.
func (k *keyboard) event(key uint32, down, application bool) string {
	if key >= keyShift && key <= keyAlt+1 {
		k.held[key-keyShift] = down
		return ""
	}
	if !down {
		return ""
	}
	key = withoutKeypad(key)
	if sequence := k.functionKey(key, application); sequence != "" {
		return sequence
	}
	char, ok := character(key)
	if !ok {
		return ""
	}
	if k.holds(keyControl) {
		char = control(char)
	}
	if k.alt() {
		return "\x1b" + string(char)
	}
	return string(char)
}

// withoutKeypad returns the main key that does the same as a key of the keypad.
func withoutKeypad(key uint32) uint32 {
	switch {
	case key == keypadEnter:
		return keyReturn
	case key == keypadInsert:
		return keyInsert
	case key == keypadDelete:
		return keyDelete
	case key >= keypadHome && key <= keypadEnd:
		return key - keypadHome + keyHome
	case key >= keypadMultiply && key <= keypad9, key == keypadEqual:
		return key - keypadBase
	}
	return key
}

// functionKey returns the escape sequence of a key, or "" if it has none.
func (k *keyboard) functionKey(key uint32, application bool) string {
	switch {
	case key == keyLeftTab, key == keyTab && k.holds(keyShift):
		return "\x1b[Z"
	case key == keyInsert:
		return k.numbered(2)
	case key == keyDelete:
		return k.numbered(3)
	case key == keyPageUp:
		return k.numbered(5)
	case key == keyPageDown:
		return k.numbered(6)
	case key == keyEnd:
		return k.lettered('F', application)
	case key >= keyHome && key < keyPageUp:
		return k.lettered("HDACB"[key-keyHome], application)
	case key >= keyF1 && key < keyF5:
		return k.lettered("PQRS"[key-keyF1], true)
	case key >= keyF5 && key <= keyF12:
		return k.numbered([]int{15, 17, 18, 19, 20, 21, 23, 24}[key-keyF5])
	}
	return ""
}

// modifiers returns xterm's parameter for the held keys, which is 1 for none.
func (k *keyboard) modifiers() int {
	parameter := 1
	for bit, held := range []bool{k.holds(keyShift), k.alt(), k.holds(keyControl)} {
		if held {
			parameter += 1 << bit
		}
	}
	return parameter
}

func (k *keyboard) numbered(number int) string {
	if m := k.modifiers(); m > 1 {
		return fmt.Sprintf("\x1b[%d;%d~", number, m)
	}
	return fmt.Sprintf("\x1b[%d~", number)
}

func (k *keyboard) lettered(letter byte, application bool) string {
	if m := k.modifiers(); m > 1 {
		return fmt.Sprintf("\x1b[1;%d%c", m, letter)
	}
	if application {
		return fmt.Sprintf("\x1bO%c", letter)
	}
	return fmt.Sprintf("\x1b[%c", letter)
}

// character returns what a key types. The client has already applied Shift and the keyboard layout.
func character(key uint32) (char rune, ok bool) {
	switch {
	case key == keyBackspace:
		return 0x7f, true
	case key == keyTab, key == keyReturn, key == keyEscape:
		return rune(key & 0xff), true
	case key >= ' ' && key <= '~', key >= 0xa0 && key <= 0xff, key == keyEuro:
		return rune(key), true
	case key >= keyUnicode+' ' && key <= keyUnicode+utf8.MaxRune:
		return rune(key - keyUnicode), utf8.ValidRune(rune(key - keyUnicode))
	}
	return 0, false
}

// control returns what a character becomes while Control is held.
func control(char rune) rune {
	switch {
	case char >= '@' && char <= '~', char == ' ':
		return char & 0x1f
	case char >= '3' && char <= '7':
		return char - '3' + 0x1b
	case char == '2':
		return 0
	case strings.ContainsRune("/-", char):
		return 0x1f
	case char == 0x7f:
		return '\b'
	}
	return char
}

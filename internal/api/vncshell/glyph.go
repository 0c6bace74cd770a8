package vncshell

import (
	"image"
	"image/color"
	"strings"

	"golang.org/x/image/font/inconsolata"
	"golang.org/x/image/math/fixed"
)

// The size of a character in pixels, which is that of the font's glyphs.
const (
	cellWidth  = 9
	cellHeight = 17
	baseline   = 14
	midX       = cellWidth / 2
	midY       = cellHeight / 2
)

// mask is the opacity of the foreground at each pixel of a cell, by row.
type mask [cellHeight][cellWidth]uint8

// mask draws the cell's character. One that is neither in the font nor a known symbol is an empty box.
func (c cell) mask() (m mask) {
	if c.char != ' ' && !m.drawLetter(c.char, c.bold) && !m.drawLines(c.char) && !m.drawSymbol(c.char) {
		m.fill(1, 3, cellWidth-1, baseline, 255)
		m.fill(2, 4, cellWidth-2, baseline-1, 0)
	}
	if c.underline {
		m.fill(0, baseline+1, cellWidth, baseline+2, 255)
	}
	if c.strike {
		m.fill(0, midY+1, cellWidth, midY+2, 255)
	}
	return m
}

func (m *mask) fill(left, top, right, bottom int, alpha uint8) {
	for y := top; y < bottom; y++ {
		for x := left; x < right; x++ {
			m[y][x] = alpha
		}
	}
}

// drawLetter draws a character of the font, which covers Western European languages.
func (m *mask) drawLetter(char rune, bold bool) bool {
	face := inconsolata.Regular8x16
	if bold {
		face = inconsolata.Bold8x16
	}
	if char == '‐' { // the hyphen of manual pages
		char = '-'
	}
	area, glyphs, origin, _, ok := face.Glyph(fixed.P(0, baseline), char)
	if !ok {
		return false
	}
	offset := origin.Sub(area.Min)
	area = area.Intersect(image.Rect(0, 0, cellWidth, cellHeight))
	for y := area.Min.Y; y < area.Max.Y; y++ {
		for x := area.Min.X; x < area.Max.X; x++ {
			m[y][x] = color.AlphaModel.Convert(glyphs.At(x+offset.X, y+offset.Y)).(color.Alpha).A
		}
	}
	return true
}

// drawLines draws a box-drawing character. Heavy, double and rounded lines look like plain ones.
func (m *mask) drawLines(char rune) (found bool) {
	arm := func(chars string, left, top, right, bottom int) {
		if strings.ContainsRune(chars, char) {
			m.fill(left, top, right, bottom, 255)
			found = true
		}
	}
	arm("─┐┘┤┬┴┼━┓┛┫┳┻╋═╗╝╣╦╩╬╮╯╴", 0, midY, midX+1, midY+1)
	arm("─┌└├┬┴┼━┏┗┣┳┻╋═╔╚╠╦╩╬╭╰╶", midX, midY, cellWidth, midY+1)
	arm("│└┘├┤┴┼┃┗┛┣┫┻╋║╚╝╠╣╩╬╰╯╵", midX, 0, midX+1, midY+1)
	arm("│┌┐├┤┬┼┃┏┓┣┫┳╋║╔╗╠╣╦╬╭╮╷", midX, midY, midX+1, cellHeight)
	return found
}

// drawSymbol draws the blocks of progress bars, and the bullets and arrows that systemd's tools print.
func (m *mask) drawSymbol(char rune) bool {
	switch {
	case char == '▀':
		m.fill(0, 0, cellWidth, midY, 255)
	case char >= '▁' && char <= '█': // the lower one to eight eighths
		m.fill(0, cellHeight*int('█'-char)/8, cellWidth, cellHeight, 255)
	case char >= '▉' && char <= '▏': // the left seven to one eighths
		m.fill(0, 0, cellWidth*int('▐'-char)/8, cellHeight, 255)
	case char == '▐':
		m.fill(midX, 0, cellWidth, cellHeight, 255)
	case char >= '░' && char <= '▓':
		m.fill(0, 0, cellWidth, cellHeight, 64*uint8(char-'░'+1))
	case strings.ContainsRune("●○◆■", char):
		m.fill(2, midY-2, cellWidth-2, midY+5, 255)
		m.fill(1, midY-1, cellWidth-1, midY+4, 255)
		if char == '○' {
			m.fill(2, midY-1, cellWidth-2, midY+4, 0)
		}
	case char == '→':
		return m.drawLetter('>', false)
	case char == '←':
		return m.drawLetter('<', false)
	default:
		return false
	}
	return true
}

package keyfile

import (
	"encoding/binary"
	"encoding/csv"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/sys/textstream"
)

func collect(r io.Reader, o Options) (keys []Key, err error) {
	for key, e := range Read(r, o) {
		if err != nil {
			panic("the iteration continued after an error")
		}
		if err = e; err == nil {
			keys = append(keys, key)
		}
	}
	return keys, err
}

func read(text string, o Options) ([]Key, error) {
	return collect(textstream.Decode(strings.NewReader(text)), o)
}

func wide(text string, order binary.AppendByteOrder) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

var plain, raw, byID = Options{}, Options{Raw: true}, Options{Column: "id"}

func TestOrdinaryKeysAreUnchanged(t *testing.T) {
	for _, key := range []string{
		"0B9E6F3C-58a1-4c0e-9d55-0c6f1e1a2b3c", "{0B9E6F3C-58A1-4C0E-9D55-0C6F1E1A2B3C}", "12e45678", "12E45678", "0xAB12",
		"007", "-5", "1712345678.000200", "1526919030474-0", "1234567890123450000", "10.0.0.0", "urn:pay:1", "payments/0/17",
		"/in/March report (2).csv", `C:\temp\new`, `\\server\share`, `CORP\alice`, "o'neil+1@example.com", "<1@example.com>",
		"https://example.com/?a=1&b=%20#c", "+4915112345678", "+/8Ag==", "{user1}:7", "[::1]:80", "#1001", "ERR-17", "paid",
		"2026-03-01 14:30:00+00", "订单-é-😀", strings.Repeat("k", inboxlimits.MessageKeyBytes),
		"20270110065915.123456789E23", "<20270110065915.123456789E23@mail.example.com>",
	} {
		for o, first := range map[Options]string{plain: "\n", raw: "\n", byID: "id\n"} {
			keys, err := read(first+key, o)
			require.NoError(t, err)
			require.Equal(t, []Key{{key, 2}}, keys)
		}
	}
}

var accepted = []struct {
	name, text string
	options    Options
	want       []Key
}{
	{"empty", "\ufeff\r\n", byID, nil},
	{"only a header", "id\n", byID, nil},
	{"Notepad", "\ufeffa\r\n\r\na\r\n", plain, []Key{{"a", 1}, {"a", 3}}},
	{"PowerShell", wide("\ufeffé\r\n😀", binary.LittleEndian), plain, []Key{{"é", 1}, {"😀", 2}}},
	{"quoted by kvclient", `" a"` + "\n" + `"\"\t\xff"`, plain, []Key{{" a", 1}, {"\"\t\xff", 2}}},
	{"raw", "id\r\n \n\"\xff\",\\N\t\n", raw, []Key{{"id", 1}, {" ", 2}, {"\"\xff\",\\N\t", 3}}},
	{"prefix", "p:p:a\n", Options{TrimPrefix: "p:"}, []Key{{"p:a", 1}}},
	{"psql --csv", "body,id\n\"x\ny\",\"a,\"\"b\"\n,c;d\n", byID, []Key{{`a,"b`, 2}, {"c;d", 4}}},
	{"mysql", "n\tid\nNULL\ta,b\n", byID, []Key{{"a,b", 2}}},
	{"titles and empty rows", "Payments of March;\n;\nid;n\n001;1,5\n;\n\nb;\xe9\n", byID, []Key{{"001", 4}, {"b", 7}}},
	{"sep", "sep=|\r\nn|id\r\n1|a\r\n", byID, []Key{{"a", 3}}},
	{"Export-Csv", "#TYPE System.Object\n\"id\"\n\"a\"\n", byID, []Key{{"a", 3}}},
	{"raw cells", "id\n\" a\"\nNULL\n", Options{Column: "id", Raw: true}, []Key{{" a", 2}, {"NULL", 3}}},
	{"long numbers", "1000000000000000000000\n1000000000000001", plain, []Key{{"1000000000000000000000", 1}, {"1000000000000001", 2}}},
}

func TestAcceptedFiles(t *testing.T) {
	for _, c := range accepted {
		keys, err := read(c.text, c.options)
		require.NoError(t, err, c.name)
		require.Equal(t, c.want, keys, c.name)
	}
}

func TestSuspectLinesNeedRaw(t *testing.T) {
	for cause, lines := range map[string][]string{
		"header":           {"id", "message_id", "Message ID", "MessageId", `"key"`, "?column?"},
		"space":            {" id ", " a", "a   ", " "},
		"frame or footer":  {"(3 rows)", "(1 Zeile)", "----", "+----+", "| a |", "COPY 3", "-[ RECORD 1 ]", "3 rows in set (0.00 sec)"},
		"missing value":    {`\N`, "NULL", "null", "(nil)", "#N/A", "#REF!"},
		"escapes":          {`a\\b`, `a\tb`, `C:\\temp`},
		"bytea":            {`\x6162`, `\\x6162`},
		"several columns":  {"a,1", "a;1", "a|1", "a\t17", `"a","b"`, "sep=;"},
		"Redis reply":      {`1) "k"`, ` 2) "k"`, `1~ "k"`, "(empty array)"},
		"error or warning": {"NOAUTH Authentication required.", "(error) ERR x", `ERROR,"NOAUTH"`, "ERROR:  relation", "psql: error: x"},
		"quotation marks":  {`"etag"`, `"\xc3\xa9"`, `""`, `"a`, `"a""b"`},
		"spreadsheet":      {"1.23457E+18", "1,23457E+18", "1E+18", "1.2E18", "17.0", "123456789012345000000"},
		"formula":          {`="001"`, "'001", "'a'"},
		"JSON":             {"[", "{", "[]", `["a"]`, `{"id":1}`, "[1,2]"},
		"invisible":        {"a\u00a0", "a\u200b", "a\ufeff", "caf\ufffd", "\x1b[0ma"},
	} {
		for _, line := range lines {
			_, err := read("\n"+line+"\n", plain)
			require.Regexp(t, "^line 2: .*"+cause+".*; .*--raw", err, line)
			keys, err := read(line, raw)
			require.NoError(t, err)
			require.Equal(t, []Key{{line, 1}}, keys)
		}
	}
}

var rejected = []struct {
	text    string
	options Options
	want    string
}{
	{"a\ncaf\xe9", plain, "2: .*not UTF-8"},
	{"a\rb\r", plain, "1: .*carriage return"},
	{"\x1f\x8b\x08\x00", plain, "1: .*gzip"},
	{"PK\x03\x04\x14\x00", byID, "1: .*Excel"},
	{wide("a\nb", binary.LittleEndian), plain, "1: .*UTF-16"},
	{wide("id\nb", binary.BigEndian), byID, "1: .*UTF-16"},
	{"\xff\xfea\x00\n\x00b", raw, "2: .*malformed"},
	{"\xff\xfea\x00\x00\xd8", raw, "1: .*malformed"},
	{"\xff\xfe\x00\xdca\x00", raw, "1: .*malformed"},
	{strings.Repeat("k", 4097), raw, "1: .*4097 bytes"},
	{"p:a\nP:b", Options{TrimPrefix: "p:"}, "2: .*does not start"},
	{"p:", Options{TrimPrefix: "p:"}, "1: .*nothing after"},
	{" id \n----\n a\n", byID, "1: no CSV header"},
	{"id,n\ra,1\r", byID, "1: .*carriage return"},
	{"id,n\na,1\nTotal,1\n", byID, "3: .*totals"},
	{"id,id\n", byID, "1: .*more than one"},
	{"a\nid\nz\n", byID, "1: .*could be data"},
	{"id\na\nid\n", byID, "3: .*repeats"},
	{"id\na,b\n", byID, "2: .*number of cells"},
	{"id\na\n(1 row)\n", byID, "3: .*footer"},
	{"id,n\n,1\n", byID, "2: .*is empty"},
	{"id;n\n1,23457E+18;1\n", byID, "2: .*spreadsheet"},
	{"id\n\"=\"\"001\"\"\"\n", byID, "2: .*formula"},
	{"id\n=\"001\"\n", byID, "2: invalid CSV"},
	{"id\n\n\"a\nb\n", byID, "3: invalid CSV"},
	{"id\n\"a\r\nb\"\n", Options{Column: "id", Raw: true}, "2: .*line break"},
}

func TestRejectedFiles(t *testing.T) {
	for _, c := range rejected {
		_, err := read(c.text, c.options)
		require.Regexp(t, "^line "+c.want+".*; ", err, "%q", c.text)
	}
}

func TestFailedReadYieldsNoPartialKey(t *testing.T) {
	for text, o := range map[string]Options{"a": plain, "abcd": raw, "id\nab": byID, "id\n\"ab": byID, "\xff\xfea\x00": plain} {
		keys, err := collect(textstream.Decode(iotest.TimeoutReader(strings.NewReader(text))), o) // It fails only once.
		require.ErrorIs(t, err, iotest.ErrTimeout, text)
		require.Empty(t, keys)
	}
}

type endless string

func (e endless) Read(p []byte) (int, error) { return copy(p, e), nil }

func TestEndlessLineOrRowIsRejected(t *testing.T) {
	_, err := collect(endless("key"), raw)
	require.Regexp(t, "^line 1: .* exceeds", err)
	_, err = collect(io.MultiReader(strings.NewReader("id\n\""), endless("a line of one cell\n")), byID)
	require.Regexp(t, "^line 2: the row exceeds", err)
	_, err = collect(endless("key\n"), byID)
	require.ErrorContains(t, err, "no CSV header")
}

func FuzzRead(f *testing.F) {
	for _, c := range accepted {
		f.Add(c.text)
	}
	for _, c := range rejected {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, o := range []Options{plain, raw, byID} {
			keys, err := collect(strings.NewReader(text), o)
			if err != nil {
				require.Regexp(t, `^line [1-9]\d*: .+; .+$`, err)
			} else if o != byID {
				requireEveryLine(t, text, keys, o.Raw)
			}
			if utf8.ValidString(text) { // Neither the encoding nor the size of the reads matters.
				again, errAgain := collect(textstream.Decode(iotest.OneByteReader(strings.NewReader(wide("\ufeff"+text, binary.BigEndian)))), o)
				require.Equal(t, keys, again)
				require.Equal(t, err, errAgain)
			}
		}
		if text != "" {
			requireCellSurvives(t, text)
			for _, a := range artifacts {
				require.False(t, ordinary(text) && a.pattern().MatchString(text), "the fast path skips a check")
			}
		}
	})
}

// requireEveryLine checks that no key was lost, invented or changed.
func requireEveryLine(t *testing.T, text string, keys []Key, raw bool) {
	var want []Key
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSuffix(line, "\r"); line == "" {
			continue
		}
		if line[0] == '"' && !raw {
			line, _ = strconv.Unquote(line)
		}
		require.True(t, line != "" && len(line) <= inboxlimits.MessageKeyBytes)
		want = append(want, Key{line, i + 1})
	}
	require.Equal(t, want, keys)
}

func requireCellSurvives(t *testing.T, key string) {
	for _, separator := range ",;\t" {
		var file strings.Builder
		w := csv.NewWriter(&file)
		w.Comma = separator
		require.NoError(t, w.WriteAll([][]string{{"n", "id"}, {key, key}}))
		keys, err := read(file.String(), Options{Column: "id", Raw: true})
		if strings.Contains(key, "\n") || len(key) > inboxlimits.MessageKeyBytes {
			require.Error(t, err)
		} else {
			require.Equal(t, []Key{{key, 2}}, keys)
		}
	}
}

func BenchmarkRead(b *testing.B) {
	for name, o := range map[string]Options{"lines": plain, "csv": byID} {
		b.Run(name, func(b *testing.B) {
			file := io.MultiReader(strings.NewReader(o.Column+"\n"), endless("0b9e6f3c-58a1-4c0e-9d55-0c6f1e1a2b3c\n"))
			for key, err := range Read(textstream.Decode(file), o) {
				if err != nil || key.Line > b.N {
					require.NoError(b, err)
					break
				}
			}
		})
	}
}

package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

func TestEndlessInputIsRefused(t *testing.T) {
	t.Parallel()
	_, err := readIDFile(nil, "/dev/zero")
	require.ErrorIs(t, err, literal.ErrTooLong)
	require.Contains(t, command(t.Context(), "", "publish", "q", "--lines", "--file", "/dev/zero").Errs, "more than 64 MiB")
	require.Contains(t, command(t.Context(), "", "migrate", "--database-url", "file:/dev/zero").Errs, "more than 64 MiB")
}

func TestIDFiles(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"12\n345\n", "\uFEFF12\r\n\r\n 345\t\r\n", "12\r345", "12, 345\n", "12;345", `"12","345"`, "'12,'345", "12\t345", "\xff\xfe1\x002\x00\n\x003\x004\x005\x00",
		"\uFEFFdifference,messageId\r\nmissing,12\r\nmissing,345\r\n", "note,id\nlate,12\nrepeated,345\n",
		"messageId\tnote\treason\r\n12\t\"a\tb\"\t\r\n  \r\n345\t\t\r\n\r\n", "12\t345\t\n \n",
		"note;Message ID\n\"a;\nb\";12\n;345\n",
		"# orders\nmessageId\n\"12\",\n'345';\n", `["12", 345]`, `{"messageId":"12","state":"acked"}` + "\n" + `{"messageId":"345"}`,
	} {
		ids, err := readIDFile(strings.NewReader(text), "-")
		require.NoError(t, err, "%q", text)
		require.Equal(t, []domain.MessageID{12, 345}, ids, "%q", text)
	}
	none, err := readIDFile(strings.NewReader("\uFEFFmessageId,payloadBase64\r\n"), "-")
	require.NoError(t, err, "the export of an empty list")
	require.Empty(t, none)
	for text, want := range map[string]string{
		"12\n1,345\n": "line 2", "12,500\n13,600\n": "line 1", "id,messageId\n1,12": "line 1", "id,amount\n12,1,500": "line 2", "12\n1.2E+07": "line 2", "0": "message id", "[12": "EOF", "[null]": "message id",
		"\uFEFFdifference,messageId\nmissing,12\nrepeated,345\n": "row 3: the message is repeated", "messageId;Difference\n12;late\n": "row 2: the message is late",
		`{"missing":[]}`: "--field missing.messageId", "12\t500\n13\t600\n": "line 1", "12\u00a0345": "message id", "id,12\n": "message id",
		"\"1,204\"\r\n": "one id or several", "1,204": "one id or several", "1 204\n": "one id or several", "7;1,204,500": "one id or several",
		"1 204,1 205": "one id or several", `"1,20,400"`: "message id", "'12 5'": "message id", "1'204": "message id", "1.204": "message id",
		"1 204\n1 205\n": "line 1", "12 5000\n13 6000\n": "line 1", "id,note\n1 204,a\n": "line 2", "id\n\"1,204\"\n": "line 2",
		"12\n#N/A\n": "line 2", "id,note\n#REF!,a\n": "line 2",
	} {
		_, err := readIDFile(strings.NewReader(text), "-")
		require.ErrorContains(t, err, want, "%q", text)
	}
}

func TestIDArguments(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][]domain.MessageID{"1,204": {1, 204}, "1204 205": {1204, 205}, "1, 204": {1, 204}} {
		ids, err := readIDs(&cobra.Command{}, []string{text})
		require.NoError(t, err, text)
		require.Equal(t, want, ids, text)
	}
	for text, want := range map[string]string{`"1,204"`: "message id", "1 204": "one id or several", "absent.csv": "there is no such file"} {
		_, err := readIDs(&cobra.Command{}, []string{text})
		require.ErrorContains(t, err, want, text)
	}
}

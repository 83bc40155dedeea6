package system

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

type probe struct{ HTTPGet struct{ Path, Port string } }

// pod holds the parts of a Deployment that must match the program.
type pod struct {
	Spec struct {
		Template struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     struct {
				Containers []struct {
					Env   []struct{ Name, Value string }
					Ports []struct {
						Name          string
						ContainerPort int
					}
					StartupProbe, LivenessProbe, ReadinessProbe probe
					VolumeMounts                                []struct{ Name, MountPath, SubPath string }
				}
				Volumes []struct {
					Name   string
					Secret struct{ SecretName string }
				}
			}
		}
	}
}

// kubectl is a shell stub of kubectl, for running the documented commands. It simulates two pods, of which only the
// second has the admin token.
const kubectl = `kubectl() {
	case "$*" in
	"get pods -l app=leat -o name") echo pod/leat-1 pod/leat-2 ;;
	"exec pod/leat-1 -- leat "*) return 1 ;;
	"exec pod/leat-2 -- leat "*) shift 3; env -i $(cat environment) "$@" ;;
	*) echo "the test does not know kubectl $*" >&2; return 1 ;;
	esac
}
`

// The brokers of docs/kubernetes run with exactly the settings of their containers, except for addresses, paths and the
// database. The probes succeed, and the first administrator can be set up as docs/operations/deployment.md describes.
func TestKubernetes(t *testing.T) {
	t.Parallel()
	const file, page = "../../../../docs/kubernetes/leat.yaml", "../../../../docs/operations/deployment.md"
	texts := clitest.ReadFiles(t, []string{file, page})
	manifest, _, _ := strings.Cut(texts[file], "\n---\n")
	var deployment pod
	require.NoError(t, json.Unmarshal(toJSON(t, manifest), &deployment))
	template := deployment.Spec.Template
	container := template.Spec.Containers[0]

	image, work := readImage(t), t.TempDir()
	require.Equal(t, container.VolumeMounts[0].MountPath, path.Dir(image.env["LEAT_TOKEN_FILE"]))
	env := maps.Clone(image.env)
	for _, variable := range container.Env {
		env[variable.Name] = variable.Value
	}
	mount, volume := container.VolumeMounts[1], template.Spec.Volumes[1]
	require.Equal(t, volume.Name, mount.Name)
	require.Empty(t, mount.SubPath, "such a mount is not updated")
	key, inSecret := strings.CutPrefix(env["LEAT_DATABASE_URL"], "file:"+mount.MountPath+"/")
	require.True(t, inSecret)
	require.Contains(t, texts[page], "kubectl create secret generic "+volume.Secret.SecretName+" --from-literal="+key+"=")
	ports := map[string]string{}
	for _, port := range container.Ports {
		ports[port.Name] = fmt.Sprint("0.0.0.0:", port.ContainerPort)
	}
	require.Equal(t, map[string]string{"http": env["LEAT_LISTEN"], "metrics": env["LEAT_METRICS_LISTEN"]}, ports)
	require.Equal(t, ports["metrics"], "0.0.0.0:"+template.Metadata.Annotations["prometheus.io/port"])

	_, database := dbtest.NewURL(t)
	clitest.WriteFile(t, filepath.Join(work, key), database)
	env["LEAT_DATABASE_URL"] = "file:" + filepath.Join(work, key)
	env["LEAT_TOKEN_FILE"] = filepath.Join(work, "admin.token")
	env["LEAT_LISTEN"], env["LEAT_METRICS_LISTEN"] = "0.0.0.0:0", "0.0.0.0:0"
	broker := clitest.Start(t, clitest.Program(t), variables(env), append(image.entrypoint[1:], image.cmd...)...)
	broker.URL = strings.Replace(broker.AwaitLine("leat is serving")["url"].(string), "[::]", "127.0.0.1", 1)
	require.NotContains(t, broker.Log(), "nothing reads these environment variables")
	broker.Exits(exitOK, "", "ready", "--wait", timeout.String())
	for _, check := range []probe{container.StartupProbe, container.LivenessProbe, container.ReadinessProbe} {
		require.Equal(t, "http", check.HTTPGet.Port)
		broker.Get(check.HTTPGet.Path)
	}

	require.NoError(t, os.Symlink(clitest.Program(t), filepath.Join(work, "leat")))
	env["LEAT_URL"], env["PATH"] = broker.URL, work
	clitest.WriteFile(t, filepath.Join(work, "environment"), strings.Join(variables(env), "\n"))
	loop := regexp.MustCompile("(?s)```sh not-run\n(for pod in .*?)```").FindStringSubmatch(texts[page])
	require.NotNil(t, loop)
	shell := exec.CommandContext(t.Context(), "sh", "-euc", kubectl+loop[1])
	shell.Dir = work
	output, err := shell.CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.Contains(t, string(output), "leat_")
}

// The example Deployment uses only fields that Kubernetes knows. The test round-trips it through kubectl, which drops
// unknown fields.
func TestKubernetesFields(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("kubectl"); err != nil {
		dbtest.Missing(t, "there is no kubectl")
	}
	require.Contains(t, clitest.RunIn(t, "../../../../docs/kubernetes", "kubectl", "kustomize", "."), "image: registry.example/leat:1.0.0")
	text, err := os.ReadFile("../../../../docs/kubernetes/leat.yaml")
	require.NoError(t, err)
	manifest, _, _ := strings.Cut(string(text), "\n---\n")
	file := filepath.Join(t.TempDir(), "deployment.yaml")
	clitest.WriteFile(t, file, strings.Replace(manifest, "image: leat", "image: other", 1)) // kubectl writes only what it has changed
	typed := clitest.RunIn(t, ".", "kubectl", "set", "image", "--local", "--filename", file, "--output", "json", "leat=leat")
	var ours, theirs map[string]any
	require.NoError(t, json.Unmarshal(toJSON(t, manifest), &ours))
	require.NoError(t, json.Unmarshal([]byte(typed), &theirs))
	requirePart(t, ours, theirs, "")
}

func toJSON(t *testing.T, manifest string) []byte {
	t.Helper()
	var tree any
	require.NoError(t, yaml.Load([]byte(manifest), &tree))
	text, err := json.Marshal(tree)
	require.NoError(t, err)
	return text
}

// requirePart requires that part is a recursive subset of whole.
func requirePart(t *testing.T, part, whole any, at string) {
	t.Helper()
	switch part := part.(type) {
	case map[string]any:
		for name := range part {
			require.Contains(t, whole, name, at)
			requirePart(t, part[name], whole.(map[string]any)[name], at+"/"+name)
		}
	case []any:
		require.Len(t, whole, len(part), at)
		for i := range part {
			requirePart(t, part[i], whole.([]any)[i], fmt.Sprint(at, "/", i))
		}
	default:
		require.Equal(t, part, whole, at)
	}
}

// Kubernetes sets these variables if a service has the name leat. They cause one warning, without their values.
func TestKubernetesServiceVariables(t *testing.T) {
	t.Parallel()
	output, code := runWith(t, []string{"LEAT_PORT=tcp://10.0.0.1:8080", "LEAT_SERVICE_HOST=10.0.0.1"}, "status", "--url", "http://127.0.0.1:1")
	require.Equal(t, exitFailed, code)
	require.Equal(t, 1, strings.Count(output, "nothing reads"), output)
	require.Contains(t, output, "LEAT_SERVICE_HOST (")
	require.NotContains(t, output, "10.0.0.1")
}

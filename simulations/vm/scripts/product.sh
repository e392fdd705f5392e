# Installs the commit under test in the guest. It runs in a chroot, after tools.sh.

wheel=$(ls /srv/new/*.whl)
pipx runpip --global p2pmods install --force-reinstall --no-deps "$wheel"

# Upgrade eva's installation and set the result aside, so that the upgrade in the guest only has to move it back.
venv=~eva/.local/share/pipx/venvs/p2pmods
rm -rf /srv/eva-new
runuser -u eva -- pipx install --force --pip-args=--no-deps "$wheel"
mv $venv /srv/eva-new
cp --archive /srv/eva-old $venv

# The files of the image for Kubernetes. See pod_image.py.
rm -rf /srv/pod
mkdir /srv/pod
tar --extract --file /srv/python.tar --directory /srv/pod --exclude ./srv/wheels
cp --archive --link /usr/local/go /srv/pod/usr/local
cp "$wheel" /srv/pod/srv
chroot /srv/pod /opt/p2pmods/bin/pip install --no-deps "/srv/${wheel##*/}"
chroot /srv/pod sh -c "$(grep --only-matching 'useradd .*' /srv/new/checkout/docs/deploy/Dockerfile)"

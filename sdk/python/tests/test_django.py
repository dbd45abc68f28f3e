"""Django's settings are global, so its cases run in a process of their own."""

import subprocess
import sys
from pathlib import Path


def test_a_write_in_the_callers_django_transaction_fails_the_attempt():
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--noconftest", "django_cases.py"]
    tests = Path(__file__).parent
    result = subprocess.run(command, cwd=tests, capture_output=True, text=True, timeout=600, check=False)
    assert result.returncode == 0, result.stdout + result.stderr

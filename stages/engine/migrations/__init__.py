"""Opens what earlier versions have stored."""
